import asyncio

from channels.exceptions import ChannelFull
from channels_redis.core import RedisChannelLayer

from transcript import end, show, url


async def main() -> None:
    sender, receiver = RedisChannelLayer(hosts=[url]), RedisChannelLayer(hosts=[url])
    first, second = await receiver.new_channel(), await receiver.new_channel()
    for channel in (first, second, 'worker'):
        await receiver.group_add('room', channel)
    waiting = asyncio.gather(*map(receiver.receive, (first, second, 'worker')))
    await sender.group_send('room', {'type': 'hello', 'bytes': b'\x00\xff'})
    show('group', await waiting)
    await receiver.group_discard('room', 'worker')
    await sender.group_send('room', {'type': 'again'})
    show('after discard', await receiver.receive(first))
    try:
        for n in range(200):
            await sender.send('worker', {'type': 'job', 'n': n})
    except ChannelFull:
        show('capacity', n, await receiver.receive('worker'))
    await sender.flush()
    await sender.send('worker', {'type': 'after flush'})
    show('flushed', await receiver.receive('worker'))


asyncio.run(main())
end()
