"""What an action of the nemesis works with."""

import time
from dataclasses import dataclass
from random import Random

from .cluster import Cluster, Node
from .deployment import Deployment, Stream
from .destinations import Destinations
from .monitor import Monitor
from .processes import Process, log

# The shortest and the longest time that a fault lasts.
FAULT_S = (5, 20)


@dataclass
class Scene:
    deployment: Deployment
    destinations: Destinations
    monitor: Monitor
    rng: Random
    # Whether the first process of each kind must keep running, so that a leak in it can show.
    spares_the_first: bool

    @property
    def cluster(self) -> Cluster:
        return self.deployment.main

    def any_node(self) -> Node:
        return self.rng.choice(self.cluster.nodes)

    def mortal_nodes(self) -> list[Node]:
        return self.cluster.nodes[1:] if self.spares_the_first else self.cluster.nodes

    def mortal_service(self, kind: str) -> Process:
        """The only process of its kind is never spared."""
        processes = self.deployment.services[kind]
        if self.spares_the_first and len(processes) > 1:
            processes = processes[1:]
        return self.rng.choice(processes)

    def any_stream(self) -> Stream:
        return self.rng.choice(self.deployment.streams)

    def hold(self, fault: str) -> None:
        """Lets a fault last."""
        seconds = self.rng.randint(*FAULT_S)
        log(f"    {fault} for {seconds} s")
        time.sleep(seconds)
