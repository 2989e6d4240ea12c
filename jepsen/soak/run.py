"""One run, from the empty directory to the verdict."""

import time

from . import aging, canary, checker, health, procedures
from .churn import PAUSE_S as CHURN_PAUSE_S
from .churn import Churn
from .deployment import Deployment, Stream
from .destinations import Destinations, stream_contents
from .history import History, Violation
from .monitor import Monitor
from .nemesis import ACTIONS, Nemesis, enabled
from .processes import BOUND_S, StepError, Threads, log, wait_for
from .writers import SHOP, PythonWriter, Writer, open_writers

WRITER_PAUSE_S = 1

# A node logs this for each segment that it has compacted.
COMPACTED = "bytes of records that nobody can read any more"


class Run:
    """Adds its findings to the deployment's violations."""

    def __init__(self, deployment: Deployment) -> None:
        self._deployment = deployment
        self._plan = deployment.plan
        self._violations = deployment.violations
        self._load = Threads(self._violations)
        self._background = Threads(self._violations)
        self._destinations = Destinations(deployment, self._background)
        self._monitor = Monitor(deployment)
        self._nemesis = Nemesis(deployment, self._destinations, self._monitor)
        self._churn = Churn(deployment)
        self._writers: list[Writer] = []
        self._samples: list[health.Sample] = []
        self._archive: Stream | None = None

    def run(self) -> None:
        try:
            self._set_up()
            self._soak()
            self._judge()
        finally:
            self._load.stopping.set()
            self._background.stopping.set()
        self._background.stop()

    def _set_up(self) -> None:
        deployment = self._deployment
        log("starting PostgreSQL and the S3 server")
        deployment.start_servers()
        log(f"starting the nodes of {deployment.main.cli.once('--version').strip()}")
        if self._plan.has("aging"):
            deployment.found(aging.past_clock(deployment.work))
            log("writing the past")
            self._archive = aging.write_past(deployment)
        else:
            deployment.found({})
        log("restarting the nodes")
        deployment.restart_in_the_present()
        if self._plan.has("tiering"):
            deployment.turn_tiering_on([aging.PAST, aging.ARCHIVE] if self._archive else [])
        log("starting workers, writers and destinations")
        deployment.start_workers()
        self._writers = open_writers(deployment)
        self._destinations.create()
        for writer in self._writers:
            writer.step()
        # Each destination must have the aged records before they expire.
        self._violations += [found for history in self._settled_histories() for found in checker.check(history)]
        if self._violations:
            raise StepError("the set-up has failed, before any fault")

    def _soak(self) -> None:
        log(f"soaking for {self._plan.length_s} s")
        self._monitor.start(self._background)
        for writer in self._writers:
            self._load.repeat(writer.name, writer.step, WRITER_PAUSE_S)
        if self._plan.has("churn"):
            self._load.repeat("churn", self._churn.step, CHURN_PAUSE_S)
        if self._archive and self._plan.has("tiering"):
            self._load.start("archive", self._evict_archive_once_compacted)
        self._nemesis.run()
        self._samples = list(self._monitor.samples)
        log("the faults are over")
        self._load.stop()
        for writer in self._writers:
            writer.close()

    def _evict_archive_once_compacted(self) -> None:
        """The archive keeps all segments of its Raft group until then."""
        cli = self._deployment.main.cli
        while not self._load.stopping.wait(10):
            if self._deployment.main.count_log_lines(COMPACTED) and aging.is_trimmed(self._deployment):
                cli.run("stream", "update", aging.ARCHIVE, "--local-retention=0s")
                return

    def _judge(self) -> None:
        self._judge_nemesis()
        self._judge_settings()
        self._judge_maintenance()
        self._judge_records()
        self._judge_storage()
        self._judge_doctor()
        self._judge_levels()
        for file in sorted(self._deployment.logs.glob("*.log")):
            if "panicked at" in file.read_text(errors="replace"):
                self._violations.append(Violation("panic", file.stem, f"see {file}"))

    def _judge_nemesis(self) -> None:
        played = self._nemesis.played
        log("played: " + ", ".join(f"{name} {count}" for name, count in sorted(played.items())))
        unplayed = [action.name for action in enabled(self._plan, ACTIONS) if not played[action.name]]
        if unplayed:
            log(f"NOT PLAYED in this time: {', '.join(unplayed)}")
        if self._plan.has("churn"):
            self._expect("churn", self._churn.deleted, "streams were created, read back and deleted")

    def _judge_settings(self) -> None:
        """No restart, upgrade or procedure may have turned a feature off."""
        deployment = self._deployment
        if deployment.main.cli.ask("cluster", "balancer")["automatic"] != self._plan.has("balancer"):
            self._violations.append(Violation("wrong setting", "the balancer", "it has been switched"))
        for stream in deployment.streams:
            description = stream.owner.ask("stream", "describe", stream.name)
            found = {name: description[name] for name in ("encrypted", "compressed")}
            log(f"{stream.label}: {found}")
            if found != {"encrypted": stream.is_encrypted, "compressed": deployment.compresses(stream.is_encrypted)}:
                self._violations.append(Violation("wrong setting", stream.name, str(found)))

    def _judge_maintenance(self) -> None:
        deployment = self._deployment
        if self._plan.has("aging"):
            wait_for("retention has removed the aged records", lambda: aging.is_trimmed(deployment), every_s=5)
            log("trimming: the aged records are gone")
            segments = wait_for("a segment is compacted", lambda: deployment.main.count_log_lines(COMPACTED), every_s=5)
            log(f"compaction: replicas have rewritten {segments} segments")
        if self._plan.has("tiering"):
            for stream in deployment.streams:
                self._wait_for_eviction(stream)
        if self._plan.has("healing") and self._plan.has("lose-disk"):
            self._expect("healing", deployment.healed_replicas, "replicas were rebuilt without an operator")

    def _wait_for_eviction(self, stream: Stream) -> None:
        """So the final reads come from the bucket."""

        def evicted_storage() -> dict[str, int] | None:
            description = stream.owner.ask("stream", "describe", stream.name)
            storage: dict[str, int] = description["storage"]
            is_mostly_evicted = storage["complete"] and storage["local_bytes"] < storage["tiered_bytes"]
            return storage if is_mostly_evicted else None

        storage = wait_for(f"most of {stream.name} is evicted", evicted_storage, every_s=5)
        log(
            f"eviction: {stream.label} has {storage['tiered_bytes']} bytes in the bucket, {storage['local_bytes']} on disk"
        )

    def _judge_records(self) -> None:
        histories = self._settled_histories()
        if self._archive:
            histories.append(History(self._archive.ledger, stream_contents(self._archive)))
        rng = self._plan.rng("canary")
        for history in histories:
            violations = checker.check(history)
            self._violations += violations
            ledger = history.ledger
            log(f"{len(ledger.acknowledged)} of {len(ledger.sent_at)} records were acknowledged")
            for destination in (history.origin, *history.destinations):
                records = [arrival.record for arrival in destination.arrivals]
                summary = f"    {destination.name}: {len(records)}, of which {len(records) - len(set(records))} repeats"
                if not violations:
                    self._violations += canary.check_checker(history, destination, rng)
                    changes = "a removal and a duplicate" if canary.forbids_repeats(destination) else "a removal"
                    summary += f"; the checker was tested with {changes}"
                log(summary)
        for writer in self._writers:
            records = [record for record in writer.ledger.acknowledged if record.key.startswith(writer.name)]
            self._expect(writer.name, len(records), "records were acknowledged")

    def _settled_histories(self) -> list[History]:
        """Reads all destinations until they have caught up, one is wrong, or the bound has passed."""
        deadline = time.monotonic() + BOUND_S
        while True:
            histories = self._destinations.histories()
            violations = [violation for history in histories for violation in checker.check(history)]
            is_final = any(map(checker.check_without_waiting, histories))
            if not violations or is_final or time.monotonic() > deadline:
                return histories
            log(f"waiting for {', '.join(sorted({f'{found.place} ({found.kind})' for found in violations}))}")
            time.sleep(5)

    def _judge_storage(self) -> None:
        cli = self._deployment.main.cli
        procedures.compare_replicas(self._deployment)
        if self._plan.has("tiering"):
            log(f"the bucket: {cli.once('cluster', 'check-bucket', '--deep').strip()}")
        if self._plan.has("postgres") and self._plan.has("copy"):
            log(cli.once("source", "verify", SHOP).strip())

    def _judge_doctor(self) -> None:
        waits = [wait for writer in self._writers if isinstance(writer, PythonWriter) for wait in writer.waits]
        verdicts = self._monitor.verdicts
        self._violations += health.check_doctor(verdicts, waits)
        if waits and self._plan.has("split-zones"):
            self._expect(
                "the doctor", len(health.verdicts_in_outages(verdicts, waits)), "verdicts fell into long outages"
            )
        else:
            log("NOT JUDGED: the doctor's verdict in an outage needs python and split-zones")
        wait_for("the doctor finds the cluster well", self._monitor.ask_doctor, every_s=5)
        log(
            f"the doctor: well at the end, and in {sum(verdict.is_well for verdict in verdicts)} of {len(verdicts)} verdicts"
        )

    def _judge_levels(self) -> None:
        ran_to_the_end = self._samples and self._samples[-1].elapsed_s > self._plan.length_s * 0.9
        if self._plan.length_s < health.LEVEL_RUN_MIN_S or not ran_to_the_end:
            log(f"NOT JUDGED: whether memory, files and disk use level off needs a run of {health.LEVEL_RUN_MIN_S} s")
            return
        groups = self._deployment.main.cli.ask("cluster", "status")["groups"]
        purged = [group for group in groups if group["group"] != 0 and group["purged_index"] > 0]
        if self._plan.has("churn") and self._plan.has("tiering"):
            self._expect("trimming", len(purged), "Raft groups have deleted segments")
        levels = health.levels(self._samples, self._plan.length_s)
        log("medians of the middle and the last third:")
        for level in levels:
            log(f"    {level}")
        self._violations += health.check_levels(levels)

    def _expect(self, subject: str, count: int, what: str) -> None:
        log(f"{subject}: {count} {what}")
        if count == 0:
            self._violations.append(Violation("untested", subject, f"no {what}"))
