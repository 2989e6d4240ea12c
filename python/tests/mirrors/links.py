"""The network between two sites: TCP proxies that delay bytes, and that can be cut."""

import asyncio
import contextlib
import threading


class Link:
    """Reaches each node of a cluster through a proxy. `round_trip` is in seconds."""

    def __init__(self, cluster, round_trip=0.0):
        self.scheme = "https" if cluster.credentials else "http"
        self.bytes_to_nodes = 0
        # If set, each connection carries no more.
        self.bytes_per_second = None
        self._delay = round_trip / 2
        self._lost = ()
        self._writers = set()
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, daemon=True)
        self._thread.start()
        self._servers = [self._run(self._listen(port)) for port in cluster.ports]
        self.addresses = ",".join(f"127.0.0.1:{server.sockets[0].getsockname()[1]}" for server in self._servers)
        self.endpoints = f"{self.scheme}://{self.addresses}"

    def __enter__(self):
        return self

    def __exit__(self, *exception):
        self._run(self._stop())
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    def cut(self, *directions):
        """Silently drops "requests", "responses", or by default both."""
        self._lost = directions or ("requests", "responses")

    def mend(self):
        """Connections that may have lost bytes break."""
        self._run(self._mend())

    @contextlib.contextmanager
    def down(self, *directions):
        self.cut(*directions)
        try:
            yield
        finally:
            self.mend()

    def _run(self, coroutine):
        return asyncio.run_coroutine_threadsafe(coroutine, self._loop).result()

    async def _mend(self):
        while self._writers:
            self._writers.pop().transport.abort()
        self._lost = ()

    async def _stop(self):
        for server in self._servers:
            server.close()
        await self._mend()
        others = asyncio.all_tasks() - {asyncio.current_task()}
        for task in others:
            task.cancel()
        await asyncio.gather(*others, return_exceptions=True)

    async def _listen(self, port):
        async def connect(from_client, to_client):
            with contextlib.suppress(OSError, asyncio.CancelledError), contextlib.closing(to_client):
                from_node, to_node = await asyncio.open_connection("127.0.0.1", port, limit=1 << 20)
                self._writers |= {to_client, to_node}
                with contextlib.closing(to_node):
                    await asyncio.gather(
                        self._forward(from_client, to_node, "requests"),
                        self._forward(from_node, to_client, "responses"),
                    )

        return await asyncio.start_server(connect, "127.0.0.1", 0, limit=1 << 20)

    async def _forward(self, reader, writer, direction):
        queue = asyncio.Queue()

        async def receive():
            with contextlib.suppress(OSError):
                while data := await reader.read(self.bytes_per_second or 1 << 20):
                    if self.bytes_per_second:
                        await asyncio.sleep(len(data) / self.bytes_per_second)
                    if direction not in self._lost:
                        self.bytes_to_nodes += len(data) if direction == "requests" else 0
                        queue.put_nowait((self._loop.time() + self._delay, data))
            queue.put_nowait(None)

        async def send():
            with contextlib.suppress(OSError), contextlib.closing(writer):
                while queued := await queue.get():
                    due, data = queued
                    await asyncio.sleep(max(0, due - self._loop.time()))
                    writer.write(data)
                    await writer.drain()

        await asyncio.gather(receive(), send())
