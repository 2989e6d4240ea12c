"""A WSGI application for gunicorn. BRAID_ENDPOINT and STREAM name its stream."""

import asyncio
import os

import braid

stream = braid.Client().stream(os.environ["STREAM"])
producers = []


def application(environ, start_response):
    action, _, argument = environ["PATH_INFO"].strip("/").partition("/")
    if action == "put":
        if not producers:
            producers.append(stream.producer())
        body = producers[0].put("key", argument).result(30).sequence_number
    elif action == "next":
        with stream.group("web") as member:
            body = member.poll(60).records[0].data.decode()
    else:
        # Django refuses its database to a greenlet that seems to run in asyncio.
        body = f"loop: {asyncio._get_running_loop()}"
    start_response("200 OK", [])
    return [body.encode()]
