import { expect } from 'chai';
import { RespListener } from '../../../src/resp/connection/resp-listener.js';
import { waitUntil } from '../../api/client-port.js';
import { RedisClient } from '../../support/redis-client.js';
import { createTestContext } from '../support/command-context.js';
import { HeldStore, limits, passTurns } from '../support/held-store.js';

describe('a Redis pipeline on a cluster of distant nodes', () => {
  for (const [command, factor] of [
    ['SET key# v', 8],
    ['GET key#', 1],
  ] as const)
    it(`runs ${factor} times the usual number of ${command} at once`, async () => {
      const store = new HeldStore();
      let release = (): void => undefined;
      const held = new Promise<void>((resolve) => (release = resolve));
      store.hold = () => held;
      const listener = await RespListener.open({
        address: { host: '127.0.0.1', port: 0 },
        limits: { ...limits, isDistant: () => true },
        context: createTestContext({ store }),
      });
      const client = new RedisClient(listener.port);
      try {
        const replies = client.askAll(
          Array.from({ length: 300 }, (_, n) => command.replace('#', `${n}`)),
        );
        await waitUntil('the window is full', () => store.begun >= factor * limits.keysInFlightMax);
        await passTurns();
        release();
        expect(await replies).to.have.length(300);
        expect(store.runningMost).to.equal(factor * limits.keysInFlightMax);
      } finally {
        release();
        client.close();
        await listener.close();
      }
    });
});
