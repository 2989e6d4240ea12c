"""Records' fields as typed Arrow columns. `braid sql` reads them, so the types are those that SQL has."""

from __future__ import annotations

import asyncio
import json
import os
import shutil
import tempfile
import warnings
from datetime import datetime, timedelta, timezone
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq

from braid._arrow import check_size
from braid._errors import BraidError, DataLossError
from braid._metadata import EPOCH
from braid._settings import Settings
from braid.v1 import braid_pb2 as v1


async def read_fields(
    settings: Settings,
    stream: str,
    since: v1.StartingPosition,
    until: v1.StartingPosition,
    max_bytes: int,
    *,
    metadata: bool,
) -> pa.Table:
    """Each of the command's warnings becomes a `UserWarning`."""
    start, end = _time(since), _time(until)
    table = '"' + stream.replace('"', '""') + '"'
    # `*` has these two only in a query that names them.
    columns = "* EXCLUDE (_headers, _producer_time), _headers, _producer_time" if metadata else "*"
    query = f"SELECT {columns} FROM {table}"
    arguments = [f"{query} LIMIT 0", "--since=1ms"]
    if start < end:
        arguments = [query]
        arguments += [f"--since={start.isoformat()}"] if since.timestamp_ms else []
        arguments += [f"--until={end.isoformat()}"] if until.timestamp_ms else []
    with tempfile.TemporaryDirectory() as directory:
        for line in await _run(settings, Path(directory), [*arguments, "--out=@rows.parquet"]):
            warning = json.loads(line)["warning"]
            if warning["kind"] == "expired":
                raise DataLossError(warning["message"])
            warnings.warn(warning["message"], stacklevel=3)
        return await asyncio.to_thread(_load, Path(directory, "@rows.parquet"), max_bytes)


def _time(position: v1.StartingPosition) -> datetime:
    if position.type == v1.SHARD_ITERATOR_TYPE_LATEST:
        return datetime.max.replace(tzinfo=timezone.utc)
    return EPOCH + timedelta(milliseconds=position.timestamp_ms)


async def _run(settings: Settings, directory: Path, arguments: list[str]) -> list[str]:
    """Returns the lines of its standard error. No stream has the name of a file in `directory`."""
    program = shutil.which("braid")
    if program is None:
        raise FileNotFoundError("fields=True needs the braid command on PATH")
    replaced = ("BRAID_KEY", "BRAID_KEY_FILE", "BRAID_CA", "BRAID_CLIENT_ZONE")
    environment = {name: value for name, value in os.environ.items() if name not in replaced}
    scheme = "https://" if settings.ca_pem else ""
    environment["BRAID_ENDPOINT"] = ",".join(scheme + address for address in settings.addresses)
    environment["TMPDIR"] = str(directory)
    if settings.key:
        environment["BRAID_KEY"] = settings.key
    if settings.zone:
        environment["BRAID_CLIENT_ZONE"] = settings.zone
    if settings.ca_pem:
        (directory / "@ca.pem").write_bytes(settings.ca_pem)
        environment["BRAID_CA"] = "@ca.pem"
    command = [
        os.path.abspath(program),
        "sql",
        "--output=json",
        f"--timeout={max(1, round(settings.timeout))}s",
        *arguments,
    ]
    process = await asyncio.create_subprocess_exec(
        *command, cwd=directory, env=environment, stdout=asyncio.subprocess.DEVNULL, stderr=asyncio.subprocess.PIPE
    )
    try:
        errors = (await process.communicate())[1].decode(errors="replace")
    finally:
        if process.returncode is None:
            process.terminate()
            await process.wait()
    if process.returncode != 0:
        raise BraidError(f"braid sql failed: {errors.strip()}")
    return errors.splitlines()


def _load(path: Path, max_bytes: int) -> pa.Table:
    batches, size = [], 0
    with pq.ParquetFile(path) as file:
        for batch in file.iter_batches(batch_size=4096):
            batches.append(batch)
            size += batch.nbytes
            check_size(size, max_bytes)
        return pa.Table.from_batches(batches, file.schema_arrow)
