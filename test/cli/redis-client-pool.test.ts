import { expect } from 'chai';
import { rejects } from 'node:assert/strict';
import { once } from 'node:events';
import { createServer, type AddressInfo, type Socket } from 'node:net';
import { connectToServer } from '../../src/cli/redis/clients.js';
import { RedisConnection } from '../../src/cli/redis/connection.js';
import { buildTargetOptions, parseRedisUrl } from '../../src/cli/redis/redis-commands.js';
import { CommandReader } from '../../src/resp/protocol/command-reader.js';
import { commandTimeoutMs } from '../../src/router/calls/command-deadline.js';

const [timeoutMs, commandDeadlineMs] = [50, 450];

/** Connects to a fake node, which passes the socket of each SET to `onWrite` with the number of that attempt. */
async function withNode(
  deadlineMs: number,
  onWrite: (socket: Socket, attempt: number) => void,
  run: (connection: RedisConnection) => Promise<void>,
): Promise<void> {
  let attempt = 0;
  const server = createServer((socket) => {
    const limits = { argumentBytesMax: 100, commandBytesMax: 1000, argumentsMax: 10 };
    const reader = new CommandReader(limits);
    // The client resets the connections that it abandons.
    socket.on('error', () => socket.destroy());
    socket.on('data', (piece) => {
      for (const read of reader.push(piece))
        if (read.kind === 'command' && String(read.argv[0]) === 'SET') onWrite(socket, ++attempt);
        else socket.write('$0\r\n\r\n');
    });
  }).listen(0, '127.0.0.1');
  await once(server, 'listening');
  const url = `redis://127.0.0.1:${(server.address() as AddressInfo).port}`;
  // Connecting gets a long timeout, so that a slow machine cannot fail it. The pool waits for their sum.
  const connectMs = 30_000;
  const connection = await RedisConnection.open({
    ...parseRedisUrl(url, connectMs),
    commandDeadlineMs: deadlineMs + timeoutMs - connectMs,
  });
  Object.assign(connection, { timeoutMs });
  try {
    await run(connection);
  } finally {
    connection.close();
    server.close();
  }
}

describe('an import whose writes are slow or lost', () => {
  const printError = console.error;
  let printed: string[] = [];
  beforeEach(() => {
    printed = [];
    console.error = (line: string) => printed.push(line);
  });
  afterEach(() => (console.error = printError));

  it('knows the deadline that a node gives a command', () => {
    const flags = { timeout: '1s', output: 'table', endpoints: '127.0.0.1:100' } as const;
    expect(buildTargetOptions(flags, 1)[0]?.commandDeadlineMs).to.be.at.least(commandTimeoutMs);
  });

  it('waits for a command that takes longer than --timeout, without repeating it', () =>
    withNode(
      commandTimeoutMs,
      (socket, attempt) => setTimeout(() => socket.write(`:${attempt}\r\n`), 5 * timeoutMs),
      async (connection) => {
        expect(await connection.execute('SET', 'a', 1)).to.equal(1);
        expect(connection.hasAbandonedCommands).to.equal(false);
      },
    ));

  it('D612, D937: repeats a write without a reply only after it has closed its connection and the deadline has passed', async () => {
    const arrivals: { readonly socket: Socket; readonly atMs: number }[] = [];
    await withNode(
      commandDeadlineMs,
      (socket, attempt) => {
        arrivals.push({ socket, atMs: performance.now() });
        if (attempt > 1) socket.write('+OK\r\n');
      },
      async (connection) => {
        const startMs = performance.now();
        expect(String(await connection.execute('SET', 'a', 1))).to.equal('OK');
        const [first, second] = arrivals;
        expect(connection.hasAbandonedCommands).to.equal(true);
        expect(first?.socket.readableEnded).to.equal(true);
        expect(second?.atMs).to.be.above(startMs + 2 * commandDeadlineMs);
      },
    );
    expect(printed.join()).to.match(/a node has not replied/);
  });

  it('gives up on a node that never replies', () =>
    withNode(
      0,
      () => undefined,
      (connection) => rejects(connection.execute('SET', 'a', 1), /a node does not reply/),
    ));

  it('gives up connecting to a frozen node, whose kernel still accepts connections', async () => {
    const sockets: Socket[] = [];
    const server = createServer((socket) => sockets.push(socket)).listen(0, '127.0.0.1');
    await once(server, 'listening');
    const url = `redis://127.0.0.1:${(server.address() as AddressInfo).port}`;
    try {
      const options = { ...parseRedisUrl(url, timeoutMs), commandDeadlineMs };
      await rejects(connectToServer(options), /timed out|ETIMEDOUT/);
    } finally {
      for (const socket of sockets) socket.destroy();
      server.close();
    }
  });

  it('repeats a command that the node has ended at its deadline, or has redirected', () =>
    withNode(
      commandTimeoutMs,
      (socket, attempt) =>
        socket.write(
          `${['-TIMEOUT nothing was applied', '-MOVED 1 b:1'][attempt - 1] ?? ':3'}\r\n`,
        ),
      async (connection) => {
        expect(await connection.execute('SET', 'a', 1)).to.equal(3);
      },
    ));

  it('gives up on a cluster that stays down', () =>
    withNode(
      commandTimeoutMs,
      (socket) => socket.write('-CLUSTERDOWN no leader\r\n'),
      (connection) => rejects(connection.execute('SET', 'a', 1), { name: 'ServerUnavailable' }),
    ));
});
