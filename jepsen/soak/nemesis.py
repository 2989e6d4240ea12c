"""Plays faults and procedures in three lanes at once. Each lane plays its actions in rounds, in the seed's order."""

import time
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial

from . import faults, procedures
from .deployment import Deployment
from .destinations import Destinations
from .health import LEVEL_RUN_MIN_S
from .monitor import Monitor
from .plan import Plan
from .processes import Threads, log
from .scene import Scene

# The shortest and the longest pause between a lane's actions.
PAUSE_S = (2, 8)


@dataclass(frozen=True)
class Action:
    name: str
    play: Callable[[Scene], None]
    needs: tuple[str, ...] = ()
    # Release 0.2.0 lacks it, or the manual forbids it there.
    needs_upgrade: bool = False
    # It ends every process of a kind, so it is played only before the nemesis begins to spare some.
    ends_all: bool = False
    # It is played only once in a run.
    is_single: bool = False


# One at a time, so that a Raft group loses its quorum only where an action means it to.
NODE_LANE = [
    Action("kill-node", faults.kill_node),
    Action("kill-zone", faults.kill_zone),
    Action("kill-cluster", faults.kill_cluster, ends_all=True),
    Action("pause-node", faults.pause_node),
    Action("isolate-node", faults.isolate_node),
    Action("cut-link", faults.cut_link),
    Action("split-zones", faults.split_zones, needs_upgrade=True),
    Action("lose-disk", faults.lose_disk, needs=("healing",), needs_upgrade=True),
    Action("restart-nodes", procedures.restart_nodes),
    Action("replace-node", procedures.replace_node, needs_upgrade=True),
    Action("drain-node", procedures.drain_node, needs_upgrade=True),
    Action("renew-certificates", procedures.renew_certificates),
    Action("rotate-cluster-key", procedures.begin_key_rotation, needs_upgrade=True, ends_all=True, is_single=True),
]
SERVICE_LANE = [
    Action("cut-bucket", faults.cut_bucket),
    Action("cut-second-site", faults.cut_second_site, needs=("mirror",), needs_upgrade=True),
    Action("crash-postgres", faults.crash_postgres, needs=("postgres",)),
    Action("kill-worker", partial(faults.kill_service, "worker")),
    Action("pause-worker", partial(faults.pause_service, "worker")),
    Action("kill-mirror-worker", partial(faults.kill_service, "mirror-worker"), needs=("mirror",), needs_upgrade=True),
    Action("kill-gateway", partial(faults.kill_service, "gateway"), needs=("mqtt",)),
    Action("pause-gateway", partial(faults.pause_service, "gateway"), needs=("mqtt",)),
    Action("kill-agent", partial(faults.kill_service, "agent"), needs=("agent",)),
    Action("kill-consumer", partial(faults.kill_service, "consumer"), needs=("groups",)),
]
OPERATOR_LANE = [
    Action("split-shard", procedures.split_shard),
    Action("merge-shards", procedures.merge_shards),
    Action("move-shard", procedures.move_shard),
    Action("move-state", procedures.move_state),
    Action("rotate-stream-key", procedures.rotate_stream_key, needs=("encryption",)),
    Action("rotate-worker-key", procedures.rotate_worker_key, ends_all=True),
    Action("back-up", procedures.back_up),
    Action("verify-replicas", procedures.verify_replicas, needs_upgrade=True),
]
ACTIONS = NODE_LANE + SERVICE_LANE + OPERATOR_LANE

UPGRADE = Action("upgrade", procedures.upgrade)
ACTIONS_BEFORE_UPGRADE = 3

# Even the shortest run plays these: the checks of healing and of the doctor depend on them.
ESSENTIAL = ("lose-disk", "split-zones")


def enabled(plan: Plan, actions: list[Action]) -> list[Action]:
    return [action for action in actions if all(map(plan.has, (action.name, *action.needs)))]


class Nemesis:
    def __init__(self, deployment: Deployment, destinations: Destinations, monitor: Monitor) -> None:
        self._deployment = deployment
        self._destinations = destinations
        self._monitor = monitor
        self._plan = deployment.plan
        self._began = time.monotonic()
        self._has_opened = False
        self.played: Counter[str] = Counter()

    def run(self) -> None:
        """Returns when the run's time is over, and all faults are repaired, or when a step has failed."""
        self._began = time.monotonic()
        lanes = Threads(self._deployment.violations)
        lanes.start("the nemesis of nodes", self._play_nodes)
        lanes.start("the nemesis of services", partial(self._play_rounds, "services", SERVICE_LANE))
        lanes.start("the operator", partial(self._play_rounds, "operator", OPERATOR_LANE))
        while not self._is_over():
            time.sleep(1)
        lanes.stop()

    def _play_nodes(self) -> None:
        for nth, action in enumerate(self._opening()):
            if not self._is_aborted():
                self._play(action, f"opening {nth}")
                self._deployment.main.wait_until_healthy()
        self._has_opened = True
        self._play_rounds("nodes", NODE_LANE)

    def _opening(self) -> list[Action]:
        rng = self._plan.rng("opening")
        actions = enabled(self._plan, NODE_LANE)
        essential = [action for action in actions if action.name in ESSENTIAL]
        rng.shuffle(essential)
        if self._plan.release is None:
            return essential
        possible = [action for action in actions if not action.needs_upgrade]
        return [*rng.sample(possible, min(ACTIONS_BEFORE_UPGRADE, len(possible))), UPGRADE, *essential]

    def _play_rounds(self, lane: str, actions: list[Action]) -> None:
        for nth, action in enumerate(self._rounds(lane, enabled(self._plan, actions))):
            if self._is_over():
                return
            if not self._is_possible(action):
                time.sleep(1)
                continue
            self._play(action, f"{lane} {nth}")
            if actions is NODE_LANE:
                self._deployment.main.wait_until_healthy()

    def _rounds(self, lane: str, actions: list[Action]) -> Iterator[Action]:
        rng = self._plan.rng(lane)
        while actions:
            shuffled = rng.sample(actions, len(actions))
            # Those that can be played only early come first.
            yield from sorted(shuffled, key=lambda action: not action.ends_all)

    def _is_possible(self, action: Action) -> bool:
        if action.needs_upgrade and not self._deployment.is_upgraded:
            return False
        if action.is_single and self.played[action.name]:
            return False
        return not (action.ends_all and self._is_sparing())

    def _play(self, action: Action, purpose: str) -> None:
        rng = self._plan.rng(purpose)
        time.sleep(rng.randint(*PAUSE_S))
        log(action.name)
        action.play(Scene(self._deployment, self._destinations, self._monitor, rng, self._is_sparing()))
        self.played[action.name] += 1

    def _is_sparing(self) -> bool:
        """Whether the time has come in which the levels of memory and files are judged."""
        return self._plan.length_s >= LEVEL_RUN_MIN_S and self._elapsed_s() > self._plan.length_s / 3

    def _is_over(self) -> bool:
        is_due = self._has_opened and self._elapsed_s() > self._plan.length_s
        return is_due or self._is_aborted()

    def _is_aborted(self) -> bool:
        return any(violation.kind == "aborted" for violation in self._deployment.violations)

    def _elapsed_s(self) -> float:
        return time.monotonic() - self._began
