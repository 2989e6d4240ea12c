"""The benchmark's records: seeded click events of 1 KiB, with nested fields and both repeated and unique strings."""

import json
import random
import string
from collections.abc import Iterator

RECORD_BYTES = 1024


def clicks(count: int, tenants: int = 100) -> Iterator[bytes]:
    """JSON lines whose `id` counts from 0."""
    rng = random.Random(1)
    words = ["".join(rng.choices(string.ascii_lowercase, k=rng.randint(3, 9))) for _ in range(5_000)]
    prose = " ".join(rng.choices(words, k=1_000_000))
    agents = [" ".join(rng.choices(words, k=14)) for _ in range(50)]
    for index in range(count):
        click = {
            "id": index,
            "tenant": index % tenants,
            "time_ms": 1_772_025_600_000 + index,
            "event": rng.choice(["view", "click", "search", "buy"]),
            "session": f"s{rng.getrandbits(96):024x}",
            "path": "/".join(rng.choices(words, k=5)),
            "agent": rng.choice(agents),
            "user": {"id": rng.getrandbits(24), "name": rng.choice(words), "member": rng.random() < 0.3},
            "geo": {"city": words[rng.getrandbits(8)], "lat": rng.getrandbits(19) / 1e4, "lon": rng.random() * 180},
            "tags": rng.choices(words, k=index % 6),
            "items": [{"sku": sku, "price": rng.getrandbits(14) / 100} for sku in rng.choices(words, k=index % 4)],
            "referrer": rng.choice(words) if index % 3 else None,
        }
        head = json.dumps(click, separators=(",", ":"))[:-1] + ',"text":"'
        start = rng.randrange(len(prose) - RECORD_BYTES)
        yield f'{head}{prose[start : start + RECORD_BYTES - len(head) - 2]}"}}\n'.encode()
