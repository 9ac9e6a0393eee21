"""The program for aio-pika; see `apps.py`."""

import asyncio
import sys

from aio_pika import DeliveryMode, ExchangeType, Message, connect_robust
from aio_pika.patterns import RPC


async def double(*, number: int) -> int:
    """The remote procedure."""
    return 2 * number


async def main(first: str, second: str, name: str) -> None:
    """Fails with an exception."""
    async with await connect_robust(first) as one, await connect_robust(second) as two:
        writer, reader = await one.channel(on_return_raises=True), await two.channel()
        exchange = await writer.declare_exchange(name, ExchangeType.TOPIC, durable=True)
        queue = await reader.declare_queue(name, durable=True)
        await queue.bind(name, "a.*")
        sent = [str(it).encode() for it in range(100)]
        await asyncio.gather(*(exchange.publish(Message(it, delivery_mode=DeliveryMode.PERSISTENT), "a.b") for it in sent))
        await reader.set_qos(prefetch_count=10)
        found = []
        async with queue.iterator() as messages:
            async for message in messages:
                await message.ack()
                found.append(message.body)
                if len(found) == len(sent):
                    break
        assert sorted(found) == sorted(sent), found
        await reader.close()
        assert await (await writer.get_queue(name)).get(fail=False) is None, "an acknowledged message has returned"

        server, client = await RPC.create(await two.channel()), await RPC.create(writer)
        await server.register(f"{name}-rpc", double, auto_delete=True, durable=True)
        assert await client.call(f"{name}-rpc", {"number": 21}) == 42
    print("ok")


asyncio.run(main(*sys.argv[1:]))
