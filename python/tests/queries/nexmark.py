"""Nexmark's queries on the stream `events`, whose field `kind` tells persons, auctions and bids apart."""

import random
from datetime import datetime, timedelta, timezone

# A minute before the day ends.
START = datetime(2026, 2, 25, 23, 59, tzinfo=timezone.utc)
SCHEMA = "ts timestamp, expires timestamp, url string"

BIDS = "FROM events WHERE kind = 'bid'"
BIDS_OF_AUCTIONS = """FROM events a JOIN events b ON a.kind = 'auction' AND b.auction = a.id
    AND b._time BETWEEN a._time AND a.expires"""
RANKED = f"""SELECT a.id, b.bidder, b.price, a.expires AS _emit_at {BIDS_OF_AUCTIONS}
    QUALIFY row_number() OVER (PARTITION BY a.id{{}} DESC, b.id)"""
PRICE_BANDS = """count(*) AS bids, count(*) FILTER (price < 10000) AS cheap, count(DISTINCT bidder) AS bidders,
    count(DISTINCT auction) FILTER (price >= 10000) AS dear"""

# By window, and by name. Each is valid on all windows at once too, which is what the batch computation does.
QUERIES = {
    "": {
        "q0": f"SELECT auction, bidder, price, ts {BIDS}",
        "q1": f"SELECT auction, bidder, price * 0.908::DOUBLE AS euros {BIDS}",
        "q2": f"SELECT auction, price {BIDS} AND auction % 7 = 0",
        "q10": f"SELECT auction, strftime(ts, '%Y-%m-%d') AS day, strftime(ts, '%H:%M') AS minute {BIDS}",
        "q13": "SELECT id, side FROM events JOIN sides ON auction % 3 = rest",
        "q14": f"SELECT id, hour(ts) BETWEEN 8 AND 18 AS by_day {BIDS} AND price * 0.908 BETWEEN 1000 AND 50000",
        "q21": f"SELECT id, if(channel = 'web', '0', regexp_extract(url, 'channel_id=([^&]*)', 1)) AS source {BIDS}",
        "q22": f"SELECT id, split_part(url, '/', 2) AS first, split_part(url, '/', 3) AS second {BIDS}",
    },
    "--lookback=20s": {
        "q3": """SELECT p.id AS person, p.state, a.id FROM events a JOIN events p ON a.seller = p.id
            WHERE a.category = 0 AND p.state IN ('OR', 'ID', 'CA')""",
        "q9": RANKED.format(" ORDER BY b.price") + " = 1",
        "q18": RANKED.format(", b.bidder ORDER BY b._time") + " = 1",
        "q19": RANKED.format(" ORDER BY b.price") + " <= 10",
        "q20": "SELECT b.id, b.price, a.seller FROM events b JOIN events a ON b.auction = a.id WHERE a.category = 0",
    },
    "--window=10s --hop=2s": {
        "q5": f"""SELECT window_start, auction, count(*) AS n {BIDS} GROUP BY 1, 2
            QUALIFY n = max(n) OVER (PARTITION BY window_start)""",
    },
    "--tumble=10s": {
        "q7": f"SELECT auction, bidder, price {BIDS} QUALIFY price = max(price) OVER (PARTITION BY window_start)",
        "q8": """SELECT DISTINCT p.id, p.window_start FROM events p
            JOIN events a ON a.seller = p.id AND a.window_start = p.window_start""",
    },
    "--session=10s --session-max=5m": {
        "q11": f"SELECT bidder, window_start, count(*) AS n {BIDS} GROUP BY ALL",
    },
    # By arrival time.
    "--tumble=5s": {
        "q12": f"SELECT bidder, window_start, count(*) AS n {BIDS} GROUP BY ALL",
    },
    "--tumble=1d": {
        "q15": f"SELECT window_start, {PRICE_BANDS} {BIDS} GROUP BY ALL",
        "q16": f"SELECT window_start, channel, max(ts) AS latest, {PRICE_BANDS} {BIDS} GROUP BY ALL",
        "q17": f"SELECT window_start, auction, min(price) AS low, avg(price) AS mean, {PRICE_BANDS} {BIDS} GROUP BY ALL",
    },
}


def event(number):
    """Its key and fields. Times are up to 2 s out of order. It names auctions of the last 10 s."""
    draw = random.Random(number)
    time = START + timedelta(milliseconds=20 * number - draw.randrange(2000))
    common, recent = {"id": number, "ts": time.isoformat()}, number // 50 * 50 - 50 * draw.randrange(10)
    if number % 50 == 0:
        return f"person-{number}", {**common, "kind": "person", "state": draw.choice(["OR", "ID", "CA", "WA"])}
    if number % 50 <= 3:
        terms = {"category": draw.randrange(3), "expires": (time + timedelta(seconds=draw.randint(5, 20))).isoformat()}
        return f"auction-{number}", {**common, "kind": "auction", "seller": recent, **terms}
    bid = {"auction": recent + draw.randint(1, 3), "bidder": draw.randrange(300), "price": draw.randrange(100_000)}
    source = {"channel": draw.choice(["web", "app"]), "url": f"/shop/{number % 9}/item?channel_id={number % 5}&page=1"}
    return str(bid["bidder"]), {**common, "kind": "bid", **bid, **source}
