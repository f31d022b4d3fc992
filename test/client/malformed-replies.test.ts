import { expect } from 'chai';
import { createCodec } from '../../proto/definitions.js';
import { OutcomeCode, type ErrorDetail, type SessionTokenMessage } from '../../proto/messages.js';
import { watchTopology } from '../../src/wire/topology-watch.js';
import { SessionToken } from '../../src/client/index.js';
import { slotCount } from '../../src/slots/slot.js';
import { statusToError } from '../../src/wire/status.js';
import { bytes, errorOf, until, withNodes } from './support/fake-cluster.js';
import { refusal, type FakeNode } from './support/fake-node.js';

const tokenCodec = createCodec<SessionTokenMessage>('quorate.v1.SessionToken');
const key = bytes('k');
const value = bytes('v');

/** Makes the node a follower whose topology names the given address as the leader of everything. */
function tellLeader(node: FakeNode, clientAddress: string): void {
  const info = { peerAddress: '', labels: [], weight: 100, state: 'up', stateSinceMs: 0 };
  Object.assign(node, {
    version: 3,
    nodes: [
      { ...info, nodeId: 1, clientAddress },
      { ...info, nodeId: 2, clientAddress: node.endpoint },
    ],
    shards: [{ shardId: 1, replicas: [1, 2], nodes: [1, 2], replication: 2 }],
    slots: [{ first: 0, last: slotCount - 1, shardId: 1, epoch: 1 }],
  });
  node.onWatch = (watcher) => {
    node.tell(watcher, { leaders: [{ shardId: 1, nodeId: 1, term: 5 }] });
  };
}

const odd = ['', 'no address', 'a:1:2', 'http://x', '[::1', '127.0.0.1:99999'];

describe('a client that is given an invalid leader address', () => {
  for (const address of odd)
    for (const batching of [true, false])
      it(`ignores the leader address '${address}' with ${batching ? 'batches' : 'single calls'}`, () =>
        withNodes({ batching }, async ({ client, node, store }) => {
          tellLeader(node, address);
          await client.get({ key });
          await until('the map', () => node.watchers.size === 1);
          for (let n = 0; n < 5; n++) await client.put({ key, value });
          const large = { key, value: Buffer.alloc(2 * 1024 * 1024) };
          await client.put(large);
          for await (const { done } of client.scan({})) expect(done).to.equal(true);
          expect(store.applied).to.have.length(6);
        }));

  it('includes the invalid address in the error of a request to it', () =>
    withNodes({}, async ({ client }) => {
      for (const address of odd) {
        const error = await errorOf(client.status(address, { timeoutMs: 500 }));
        expect(error.message).to.contain(address === '' ? "''" : address);
      }
    }));

  it('fails only the topology watch when the address is invalid', async () => {
    for (const endpoint of odd) {
      const reasons: string[] = [];
      const stop = watchTopology({
        endpoint,
        request: {},
        startTimer: (ms, fire) => {
          const timer = setTimeout(fire, ms);
          return () => {
            clearTimeout(timer);
          };
        },
        keepsProcessAlive: true,
        onEvent: () => undefined,
        onEnd: (reason) => reasons.push(reason),
      });
      expect(reasons, 'later').to.have.length(0);
      await until('its end', () => reasons.length > 0);
      expect(reasons).to.have.length(1);
      stop();
    }
  });
});

describe('a client that receives an invalid event on its topology watch', () => {
  it('ends the watch with an error instead of crashing the process', () =>
    withNodes({}, async ({ node }) => {
      node.version = 3;
      const reasons: string[] = [];
      watchTopology({
        endpoint: node.endpoint,
        request: {},
        startTimer: () => () => undefined,
        keepsProcessAlive: true,
        onEvent: () => {
          JSON.parse('no document');
        },
        onEnd: (reason) => reasons.push(reason),
      });
      await until('the end', () => reasons.length > 0);
      expect(reasons).to.have.length(1);
      expect(reasons[0]).to.contain('malformed event: SyntaxError');
      await until('the node hears of it', () => node.watchers.size === 0);
    }));
});

describe('a client whose write is answered with a malformed or foreign read-your-writes token', () => {
  for (const batching of [true, false])
    it(`D04: never reports an applied write as not applied, with ${batching ? 'batches' : 'single calls'}`, () =>
      withNodes({ batching }, async ({ client, node, store }) => {
        const token = new SessionToken();
        const position = { slot: 1, epoch: 1, revision: 1, logTimeMs: 0 };
        token.learn({ token: tokenCodec.encode({ clusterId: 'here', positions: [position] }) });
        const foreign = tokenCodec.encode({ clusterId: 'elsewhere', positions: [position] });
        const writes = [
          () => client.put({ key, value }, { token }),
          () => client.txn({ then: [{ put: { key, value } }] }, { token }),
        ];
        for (const write of writes) {
          node.token = foreign;
          const error = await errorOf(write());
          expect([error.code, error.outcome]).to.deep.equal(['KV_TOKEN_MISMATCH', 'unknown']);
          node.token = Buffer.from('no token');
          expect((await errorOf(write())).outcome).to.equal('unknown');
        }
        const [result] = await client.batch([{ put: { key, value } }], { token });
        expect(result?.error?.outcome).to.equal(OutcomeCode.UNKNOWN);
        expect(store.applied.length).to.be.at.least(3);
        node.token = foreign;
        expect((await errorOf(client.get({ key }, { token }))).outcome).to.equal('notApplied');
      }));
});

describe('a client that receives an error with invalid details', () => {
  it('falls back to the gRPC status when the error details are invalid', () => {
    const status = { 'grpc-status': '12', 'grpc-status-details-bin': '////' };
    expect(statusToError(status, 'a:1').code).to.equal('KV_UNIMPLEMENTED');
  });
});

describe('a client that receives an error naming an out-of-range hash slot', () => {
  for (const batching of [true, false])
    it(`fails the attempt instead of crashing the process, with ${batching ? 'batches' : 'single calls'}`, () =>
      withNodes({ batching, timeoutMs: 20_000 }, async ({ client, node }) => {
        const enough = new AbortController();
        let answers = 0;
        const error = (): ErrorDetail => {
          answers += 1;
          if (answers === 3) enough.abort();
          return refusal('KV_WRONG_SHARD', { shardId: 1, slotEpoch: 1, pinSlot: 4e9 });
        };
        node.onBatch = ({ reply }) => {
          reply([{ error: error() }]);
        };
        node.onUnary = error;
        const { fields } = await errorOf(client.get({ key }, { signal: enough.signal }));
        expect(fields.attempts?.map(({ code }) => code)).to.include('KV_WRONG_SHARD');
      }));
});

describe('a client that receives the gRPC status RESOURCE_EXHAUSTED without details', () => {
  const codeOf = (message: string): string =>
    statusToError({ 'grpc-status': '8', 'grpc-message': message }, 'x:1').code;

  it('treats RESOURCE_EXHAUSTED as overload, unless it reports an oversized message', () => {
    expect(codeOf('Bandwidth exhausted or memory limit exceeded')).to.equal('KV_OVERLOADED');
    expect(codeOf('Received message larger than max (5 vs 4)')).to.equal('KV_TOO_LARGE');
  });
});

describe('a client whose read times out', () => {
  it('reports the timeout without the wording about whether a write was applied', () =>
    withNodes({ batching: false }, async ({ client, clock, node }) => {
      node.onUnary = () => 'silence';
      const error = await errorOf(clock.advanceDuring(client.get({ key }, { timeoutMs: 2000 })));
      expect(error).to.include({ code: 'KV_DEADLINE', outcome: 'notApplied' });
      expect(String(error))
        .to.match(/no answer within/)
        .and.not.match(/applied|unknown/);
    }));
});
