import { expect } from 'chai';
import { rpc } from '../../../src/wire/rpc.js';
import { connectTo, framed, RawCall } from '../../api/client-port.js';
import { RedisClient } from '../../support/redis-client.js';
import { withCluster } from '../support/fixture.js';

const keys = Array.from({ length: 16 }, (_, n) => `counter${n}`);
const parsePort = (address = ''): number => Number(address.split(':').at(-1));
/** The nodes share their cores with this test, so a short election timeout would measure the machine. */
const flags = { 'election-ticks': '80' };

describe('a node that gets thousands of requests at once', function () {
  this.timeout(120_000);

  it('D303: applies exactly the gRPC calls that it does not refuse, and every Redis command', () =>
    withCluster({ shards: 4, redis: true, flags }, async ({ cluster }) => {
      const { clientAddress, redisPlainAddress } = cluster.node(1);
      const sessions = Array.from({ length: 8 }, () => connectTo(parsePort(clientAddress)));
      const clients = keys.map(() => new RedisClient(parsePort(redisPlainAddress)));
      const bodies = keys.map((key) =>
        framed(rpc.increment.request.encode({ key: Buffer.from(key), delta: 1 })),
      );
      let acknowledged = 0;
      const workers = sessions.flatMap((session) =>
        Array.from({ length: 500 }, async (_, n) => {
          for (let round = 0; round < 3; round++) {
            const call = new RawCall(session, rpc.increment.path, bodies[n % keys.length], {
              'grpc-timeout': '100S',
            });
            await call.closed;
            expect(call.status, String(call.headers['grpc-message'])).to.be.oneOf(['0', '8']);
            if (call.status === '0') acknowledged++;
          }
        }),
      );
      const pipelines = clients.map(async (client, n) => {
        const counts = Array.from({ length: 500 }, (_, at) => at + 1);
        expect(await client.askAll(counts.map(() => `INCR redis${n}`))).to.deep.equal(counts);
      });
      try {
        await Promise.all([...workers, ...pipelines]);
        const values = await Promise.all(clients.map((client, n) => client.ask(`GET ${keys[n]}`)));
        expect(values.map(Number).reduce((sum, value) => sum + value)).to.equal(acknowledged);
        expect(acknowledged).to.be.above(0);
      } finally {
        for (const session of sessions) session.destroy();
        for (const client of clients) client.close();
      }
    }));
});
