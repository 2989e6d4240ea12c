"""Prints the rows that each reader finds in each of these directories, as JSON: readers.py DIRECTORY..."""

import json
import sys

import duckdb
import pandas
import polars
import pyarrow.parquet


def read(directory):
    files = f"{directory}/**/*.parquet"
    database = duckdb.connect(config={"threads": 1, "autoinstall_known_extensions": False})
    readers = {
        "pyarrow": lambda: pyarrow.parquet.read_table(directory).to_pylist(),
        "pandas": lambda: json.loads(pandas.read_parquet(directory).convert_dtypes().to_json(orient="records")),
        "polars": lambda: polars.read_parquet(files, hive_partitioning=True).to_dicts(),
        "duckdb": lambda: database.sql(f"FROM '{files}'").to_arrow_table().to_pylist(),
        "pyarrow without paths": lambda: pyarrow.parquet.read_table(directory, partitioning=None).to_pylist(),
        "polars without paths": lambda: polars.read_parquet(files).to_dicts(),
    }
    found = {}
    for name, reader in readers.items():
        try:
            found[name] = sorted(reader(), key=lambda row: row["id"] or 0)
        except pyarrow.ArrowException as error:
            found[name] = str(error)
    return found


print(json.dumps([read(directory) for directory in sys.argv[1:]]))
