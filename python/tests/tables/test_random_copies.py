"""Seeded runs of changes, migrations, reloads and restarts. Each table's copy ends equal, or a status names the table.

COPY_SEEDS chooses other seeds, such as 100-120.
"""

import itertools
import json
import os
import random
import subprocess

import pytest
from cluster import wait_for
from copies import copy_database, expect, expect_equal
from servers import Database, Server

STEPS = 150
# A type, and the one that it widens to.
TYPES = {"smallint": "bigint", "varchar(9)": "text", "numeric(8,2)": "numeric", "text": None, "bigint": None}
LARGE = "(SELECT string_agg(md5(n::text || id), '') FROM generate_series(1, 300) n)"


def seeds():
    first, _, last = os.environ.get("COPY_SEEDS", "1-4").partition("-")
    return [
        pytest.param(seed, marks=[pytest.mark.slow] * (seed > 1)) for seed in range(int(first), int(last or first) + 1)
    ]


class Application:
    """Makes statements that the database accepts. Each table has the key `id`."""

    def __init__(self, rng):
        self.rng, self.tables, self.numbers = rng, {}, itertools.count()
        # The tables that have had a migration which may stop their copy.
        self.may_stop = set()

    def statement(self):
        weights = {
            self.insert: 25, self.update: 20, self.delete: 8, self.change_key: 6, self.enlarge: 4, self.truncate: 2,
            self.add_column: 6, self.rename_column: 4, self.widen: 4, self.drop_column: 3, self.retype: 1,
            self.create: 2, self.drop: 1, self.rename: 1, self.swap: 1,
        }  # fmt: skip
        (make,) = self.rng.choices(list(weights), list(weights.values()))
        return make(self.rng.choice(sorted(self.tables))) or ""

    def column(self, table, types=None):
        names = [name for name, type_name in self.tables[table].items() if types is None or type_name in types]
        return self.rng.choice(names) if names else None

    def free_name(self, table):
        """Names come back, so that a new column can take a dropped one's."""
        return self.rng.choice([name for name in "abcdefghijklmnopqrstuvwxyz" if name not in self.tables[table]][:2])

    def some(self):
        return f"id % 5 = {self.rng.randrange(5)}"

    def create(self, _=None):
        table = f"t{next(self.numbers)}"
        self.tables[table] = {"a": "smallint", "b": "varchar(9)", "c": "text"}
        return f"CREATE TABLE {table} (id int PRIMARY KEY, a smallint, b varchar(9), c text); {self.insert(table)}"

    def insert(self, table):
        first, columns = self.rng.randrange(200), self.tables[table]
        names, values = ", ".join(["id", *columns]), ", ".join(["n"] + [str(self.rng.randrange(99))] * len(columns))
        rows = f"SELECT {values} FROM generate_series({first}, {first + 30}) n"
        return f"INSERT INTO {table} ({names}) {rows} ON CONFLICT DO NOTHING;"

    def update(self, table):
        if column := self.column(table):
            return f"UPDATE {table} SET {column} = {self.rng.choice(['NULL', 'id % 90', '7'])} WHERE {self.some()};"

    def enlarge(self, table):
        if column := self.column(table, ["text"]):
            return f"UPDATE {table} SET {column} = {LARGE} WHERE {self.some()} AND id % 3 = 0;"

    def delete(self, table):
        return f"DELETE FROM {table} WHERE {self.some()} AND id % 2 = {self.rng.randrange(2)};"

    def change_key(self, table):
        step = self.rng.randrange(1, 300)
        return (
            f"UPDATE {table} SET id = id + {step} WHERE {self.some()} AND id + {step} NOT IN (SELECT id FROM {table});"
        )

    def truncate(self, table):
        return f"TRUNCATE {table};"

    def add_column(self, table):
        name, type_name = self.free_name(table), self.rng.choice(sorted(TYPES))
        self.tables[table][name] = type_name
        default = self.rng.choice(["NULL", "5", "(random() * 9)::int"])
        return f"ALTER TABLE {table} ADD {name} {type_name} DEFAULT {default};"

    def rename_column(self, table):
        if column := self.column(table):
            name = self.free_name(table)
            self.tables[table][name] = self.tables[table].pop(column)
            return f"ALTER TABLE {table} RENAME {column} TO {name};"

    def widen(self, table):
        if column := self.column(table, [narrow for narrow, wide in TYPES.items() if wide]):
            self.tables[table][column] = TYPES[self.tables[table][column]]
            return f"ALTER TABLE {table} ALTER {column} TYPE {self.tables[table][column]};"

    def drop_column(self, table):
        if column := self.column(table):
            del self.tables[table][column]
            return f"ALTER TABLE {table} DROP {column};"

    def retype(self, table):
        if column := self.column(table, ["smallint", "bigint"]):
            self.tables[table][column] = "text"
            self.may_stop.add(table)
            return f"ALTER TABLE {table} ALTER {column} DROP DEFAULT, ALTER {column} TYPE text;"

    def drop(self, table):
        del self.tables[table]
        return f"DROP TABLE {table}; {self.create()}"

    def rename(self, table):
        name = f"t{next(self.numbers)}"
        self.tables[name] = self.tables.pop(table)
        self.may_stop |= {name} if table in self.may_stop else set()
        return f"ALTER TABLE {table} RENAME TO {name};"

    def swap(self, table):
        other = self.rng.choice(sorted(set(self.tables) - {table}))
        self.tables[table], self.tables[other] = self.tables[other], self.tables[table]
        self.may_stop |= {table, other}
        renames = ((table, "swapped"), (other, table), ("swapped", other))
        return "".join(f"ALTER TABLE {old} RENAME TO {new};" for old, new in renames)


def state(cli):
    return cli("delivery", "describe", "shop-copy")[0]["state"]


def verify(cluster):
    """`None` if there was no comparison."""
    done = subprocess.run(
        cluster.command("source", "verify", "shop", "--output=json"), capture_output=True, check=False
    )
    return json.loads(done.stdout) if done.stdout else None


@pytest.mark.parametrize("seed", seeds())
def test_each_copy_ends_equal_or_says_why_not(cluster, cli, new_stream, workers, seed):
    rng = random.Random(seed)
    application, stream = Application(rng), new_stream(shards=3)
    with Server("postgres") as first, Server("postgres") as second:
        shop, warehouse = Database(first), Database(second)
        shop("".join(application.create() for _ in range(4)))
        copy_database(cli, shop, stream, warehouse, *["--copy-drops"] * rng.randrange(2))

        def reload():
            table = [f"--table={rng.choice(sorted(application.tables))}"] * (rng.random() < 0.8)
            # It is refused for a table that no worker has seen yet.
            subprocess.run(cluster.command("source", "resolve", "shop", "--reload", *table, "--no-wait"), check=False)

        disturbances = [
            reload,
            lambda: (workers.kill(), workers.add()),
            lambda: (workers.stop(), workers.add(), workers.add()),
            lambda: first.command("start"),
            lambda: second.command("start"),
            lambda: verify(cluster),
            lambda: verify(cluster),
        ]
        for _ in range(STEPS):
            transaction = "".join(application.statement() for _ in range(rng.randint(1, 3)))
            print(transaction)
            shop(f"BEGIN; {transaction} COMMIT")
            if rng.random() < 0.07:
                nth = rng.randrange(len(disturbances))
                print("disturbance", nth)
                disturbances[nth]()

        result = wait_for("a comparison ends", lambda: verify(cluster))
        differing = {difference["table"] for difference in result["differences"]}
        assert differing <= {f"public.{table}" for table in application.may_stop}
        reasons = warehouse("SELECT name FROM braid.tables WHERE state ->> 'problem' IS NOT NULL").split()
        assert differing <= set(reasons)
        expect_equal(shop, warehouse, *(table for table in application.tables if f"public.{table}" not in differing))
        expect(lambda: state(cli), "waiting" if differing else "running")
        if differing:
            cli("source", "resolve", "shop", "--reload", *(f"--table={table}" for table in differing))
        expect_equal(shop, warehouse, *application.tables)
        expect(lambda: state(cli), "running")
        workers.kill()
