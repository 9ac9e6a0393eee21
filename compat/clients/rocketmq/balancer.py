"""A TCP load balancer for clients that take only one address: `balancer.py PORT NODE_PORT...`.

A connection goes to the first node that accepts it.
"""

import asyncio
import sys
from contextlib import closing, suppress

PORT, *NODES = map(int, sys.argv[1:])


async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Copies one direction until it ends."""
    with closing(writer), suppress(OSError):
        while data := await reader.read(1 << 16):
            writer.write(data)
            await writer.drain()


async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Connects a client with a node."""
    for port in NODES:
        with suppress(OSError):
            answers, requests = await asyncio.open_connection("127.0.0.1", port)
            await asyncio.gather(copy(reader, requests), copy(answers, writer))
            break
    writer.close()


async def main() -> None:
    """Runs until it is killed."""
    await (await asyncio.start_server(serve, "127.0.0.1", PORT)).serve_forever()


asyncio.run(main())
