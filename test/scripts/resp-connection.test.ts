import { once } from 'node:events';
import { createServer, type AddressInfo, type Socket } from 'node:net';
import { setImmediate as nextTurn } from 'node:timers/promises';
import { expect } from 'chai';
import {
  encodeCommands,
  RespConnection,
  type RespResult,
} from '../../scripts/bench/load/resp-connection.js';

/** Sends `count` requests to a server that writes `replies` byte by byte, and then disconnects. */
async function receiveReplies(replies: string, count: number): Promise<RespResult[]> {
  const server = createServer({ noDelay: true });
  await once(server.listen(0, '127.0.0.1'), 'listening');
  const client = new RespConnection(`127.0.0.1:${(server.address() as AddressInfo).port}`);
  const results = Array.from({ length: count }, () => client.send(encodeCommands([['PING']])));
  const [socket] = (await once(server, 'connection')) as [Socket];
  for (const byte of replies) {
    socket.write(byte);
    await nextTurn();
  }
  socket.resume().end();
  await once(server.close(), 'close');
  return Promise.all(results);
}

describe("the benchmark's Redis client", () => {
  it('finds the end of each reply, and errors in nested arrays but not in strings', async () => {
    const results = await receiveReplies(
      '$4\r\n-a\r\n\r\n*3\r\n*0\r\n*1\r\n-ERR x\r\n$-1\r\n:7\r\n',
      3,
    );
    expect(results.map(({ head, error }) => [head, error])).to.deep.equal([
      ['$4', undefined],
      ['*3', 'ERR x'],
      [':7', undefined],
    ]);
  });

  it('reports an incomplete reply as an error', async () => {
    const [result] = await receiveReplies('*2\r\n:1\r\n', 1);
    expect(result?.error).to.equal('the connection was closed');
  });
});
