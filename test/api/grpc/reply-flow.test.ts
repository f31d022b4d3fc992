import type { ClientHttp2Session } from 'node:http2';
import { expect } from 'chai';
import type { UnaryMethod } from '../../../src/router/calls/unary.js';
import { ManualClock } from '../../support/manual-clock.js';
import { connectTo, endpointKinds, framed, openPort, RawCall, waitUntil } from '../client-port.js';

const largeBytes = 20 * 1024;
const unreadBytesMax = 256 * 1024;
const unreadMsMax = 5000;

/** A fake service that returns a large value for each get and a small reply for each put. */
class Service {
  gets = 0;
  puts = 0;
  readonly methods = new Map<string, UnaryMethod>([
    ['/quorate.v1.KV/Get', this.answer('gets', largeBytes)],
    ['/quorate.v1.KV/Put', this.answer('puts', 10)],
  ]);

  private answer(count: 'gets' | 'puts', bytes: number): UnaryMethod {
    return (_request, _call, done) => {
      this[count] += 1;
      // Replies asynchronously, like the real service, so that many RPCs are in flight before the
      // first reply.
      setImmediate(() => {
        done(undefined, Buffer.alloc(bytes));
      });
    };
  }
}

const call = (session: ClientHttp2Session, method: string, headers = {}): RawCall =>
  new RawCall(session, `/quorate.v1.KV/${method}`, framed(Buffer.of(1)), headers);
const calls = (session: ClientHttp2Session, count: number, headers = {}): RawCall[] =>
  Array.from({ length: count }, () => call(session, 'Get', headers));

for (const kind of endpointKinds) {
  describe(`backpressure from unread replies on the ${kind} endpoint`, () => {
    async function withPort(
      run: (given: {
        readonly service: Service;
        readonly clock: ManualClock;
        readonly connect: (windowBytes?: number) => ClientHttp2Session;
      }) => Promise<void>,
    ): Promise<void> {
      const service = new Service();
      const clock = new ManualClock();
      const limits = { unreadBytesMax, unreadMsMax, timeoutMsDefault: 100_000 };
      const port = await openPort({ kind, clock, limits, unaryMethods: service.methods });
      const sessions: ClientHttp2Session[] = [];
      try {
        await run({
          service,
          clock,
          connect: (windowBytes) => {
            const session = connectTo(port.port, windowBytes);
            sessions.push(session);
            return session;
          },
        });
      } finally {
        for (const session of sessions) session.destroy();
        await port.close();
      }
    }

    it('delivers all replies to a reading client, however many it requests at once', () =>
      withPort(async ({ connect }) => {
        const all = calls(connect(), 300);
        await Promise.all(all.map(({ closed }) => closed));
        expect(new Set(all.map(({ status }) => status))).to.deep.equal(new Set(['0']));
        expect(all.every(({ bytes }) => bytes === largeBytes + 5)).to.equal(true);
      }));

    it('delays further RPCs of a client with unread replies, to bound memory', () =>
      withPort(async ({ service, connect, clock }) => {
        const session = connect(0);
        const all = calls(session, 500);
        await waitUntil('full', () => service.gets * largeBytes > unreadBytesMax);
        await clock.settle();
        // Up to 32 RPCs may start before the reply size is known.
        expect(service.gets).to.be.at.most(32 + unreadBytesMax / largeBytes);
        const others = call(connect(), 'Get');
        await others.closed;
        expect(others.status, 'another client').to.equal('0');
        session.settings({ initialWindowSize: 1024 * 1024 });
        await Promise.all(all.map(({ closed }) => closed));
        expect(all.filter(({ status }) => status === '0')).to.have.length(500);
      }));

    it('does not delay writes while replies are unread', () =>
      withPort(async ({ service, connect, clock }) => {
        const session = connect(0);
        calls(session, 100);
        await waitUntil('full', () => service.gets * largeBytes > unreadBytesMax);
        await clock.settle();
        call(session, 'Put');
        await waitUntil('the put is carried out', () => service.puts === 1);
      }));

    it('disconnects a client that reads nothing for a long time, but not a slow reader', () =>
      withPort(async ({ service, connect, clock }) => {
        const [silent, slow] = [connect(0), connect(0)];
        calls(silent, 50);
        const read = calls(slow, 50);
        await waitUntil('both are full', () => service.gets * largeBytes > 3 * unreadBytesMax);
        await clock.settle();
        for (let n = 1; n <= 5; n++) {
          slow.settings({ initialWindowSize: n * 1000 });
          await waitUntil('a little is read', () => (read[0]?.bytes ?? 0) >= n * 1000);
          clock.jump(unreadMsMax / 2 + 1);
          await clock.settle();
        }
        await waitUntil('the silent one is cut', () => silent.destroyed);
        expect(slow.destroyed).to.equal(false);
      }));

    it('never disconnects another node, whose connection carries the RPCs of many clients', () =>
      withPort(async ({ service, connect, clock }) => {
        const node = connect(0);
        const all = calls(node, 50, { 'x-quorate-forwarded': '1' });
        await waitUntil('full', () => service.gets * largeBytes > unreadBytesMax);
        await clock.settle();
        for (let n = 0; n < 3; n++) {
          clock.jump(2 * unreadMsMax);
          await clock.settle();
        }
        node.settings({ initialWindowSize: 1024 * 1024 });
        await Promise.all(all.map(({ closed }) => closed));
        expect(all.every(({ status }) => status === '0')).to.equal(true);
      }));

    it('does not execute RPCs that were cancelled while queued', () =>
      withPort(async ({ service, connect, clock }) => {
        const session = connect(0);
        calls(session, 40, { 'grpc-timeout': '1S' });
        await waitUntil('full', () => service.gets * largeBytes > unreadBytesMax);
        await clock.settle();
        const begun = service.gets;
        clock.jump(1100);
        session.settings({ initialWindowSize: 1024 * 1024 });
        const next = call(session, 'Get');
        await next.closed;
        expect(next.status).to.equal('0');
        expect(service.gets).to.equal(begun + 1);
      }));
  });
}
