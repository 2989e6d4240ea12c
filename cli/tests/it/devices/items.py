"""Where the cluster stores an item of the registry."""

import zlib

TABLE, STORE = "braid-devices", "braid-devices/store"


def home(kind):
    return STORE if kind in ("thing", "certificate", "shadow", "session", "retained-cost") else TABLE


def key(kind, name):
    if home(kind) == STORE:
        return {"p": {"S": f"{kind}/{zlib.crc32(name.split('/')[0].encode()) % 256}"}, "n": {"S": name}}
    return {"k": {"S": kind}, "n": {"S": name}}
