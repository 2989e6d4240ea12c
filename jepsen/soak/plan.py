"""The features of a run, from its seed and its flags."""

from dataclasses import dataclass
from pathlib import Path
from random import Random

SETTINGS = ("accounts", "encryption", "compression", "tiering", "aging", "balancer", "healing", "churn")
WRITERS = ("rust", "python", "boto3", "mqtt", "agent", "postgres")
DESTINATIONS = ("groups", "iceberg", "copy", "alert", "mirror")
FEATURES = SETTINGS + WRITERS + DESTINATIONS

# The chance that --swarm turns a feature off.
SWARM_OFF = 0.25


@dataclass(frozen=True)
class Plan:
    seed: int
    length_s: int
    # Features, and actions of the nemesis.
    without: frozenset[str]
    programs: Path
    # The programs that the run begins on, if it upgrades.
    release: Path | None
    directory: Path

    def has(self, name: str) -> bool:
        return name not in self.without

    def rng(self, purpose: str) -> Random:
        """Each purpose has its own sequence, so that threads don't change each other's choices."""
        return Random(f"{self.seed} {purpose}")


def swarm(seed: int) -> set[str]:
    """The features that this seed turns off. One writer always stays."""
    rng = Random(f"{seed} features")
    without = {feature for feature in FEATURES if rng.random() < SWARM_OFF}
    return without - {rng.choice(WRITERS)}
