import { expect } from 'chai';
import type { PinInfo } from '../../../proto/messages.js';
import type { KvError, QuorateClient } from '../../../src/client/index.js';
import { Connections } from '../../../src/client/connections.js';
import { rpc } from '../../../src/wire/rpc.js';
import { asKvError, callUnary } from '../../../src/client/unary-call.js';
import { slotCount, slotOf } from '../../../src/slots/slot.js';
import { startLoadForEach, type BackgroundLoad } from '../support/background-load.js';
import { bytes, text, withCluster, type Fixture } from '../support/fixture.js';
import { ended, migrate, ownerOf } from '../support/migrating.js';
import { QuorateCommand } from '../support/quorate-command.js';

const teamKeys = ['a', 'b', 'c', 'd', 'e'].map((name) => `{team}${name}`);
/** These keys share the hash slot of 'busy' but are not pinned, so they must not move. */
const besideKeys = ['x', 'y'].map((name) => `{busy}${name}`);
const counters = ['busy', ...teamKeys, ...besideKeys, 'far', '{teams}z'];

/** Increments every counter, and records the acknowledged sums in `counts`. No increment may fail. */
function startCounting(client: QuorateClient, counts: Map<string, number>): BackgroundLoad {
  // Each key gets an increment every 50 ms, so that some arrive while its pin is being moved.
  return startLoadForEach(counters, 20 * counters.length, async (key) => {
    await client.increment({ key: bytes(key), delta: 1 }, { timeoutMs: 45_000 });
    counts.set(key, (counts.get(key) ?? 0) + 1);
  });
}

const base64Of = (key: string): string => Buffer.from(key).toString('base64');

async function pinsOf(client: QuorateClient): Promise<readonly PinInfo[]> {
  return (await client.topology({ timeoutMs: 45_000 })).pins;
}

async function pinTo(
  { client, cluster }: Fixture,
  named: { readonly key: string; readonly isPrefix: boolean; readonly shard: number },
  meanwhile: () => Promise<void>,
): Promise<PinInfo> {
  const key = bytes(named.key);
  await client.changeCluster({ ...named, kind: 'pinKeys', key: base64Of(named.key) });
  await meanwhile();
  let found: PinInfo | undefined;
  await cluster.waitFor(`${named.key} is at shard ${named.shard}`, 60_000, async () => {
    found = (await pinsOf(client)).find((pin) => Buffer.compare(pin.key, key) === 0);
    return found?.state === 'pinned' && found.shardId === named.shard;
  });
  if (found === undefined) throw new Error('no pin');
  return found;
}

async function restartLeader({ cluster }: Fixture, group: number): Promise<void> {
  const leader = await cluster.leader(group);
  if (leader === undefined) return;
  await cluster.kill(leader);
  cluster.startNode(leader);
}

/**
 * Sends a request with an outdated slot map to every node, and returns the errors of those that do
 * not lead the pin's shard.
 */
async function staleAnswers({ cluster }: Fixture, key: string): Promise<readonly KvError[]> {
  const connections = new Connections();
  const errors: KvError[] = [];
  for (const { clientAddress: endpoint } of cluster.nodes) {
    const request = { key: bytes(key), delta: 0, header: { redirect: true, mapVersion: 1 } };
    const deadline = Date.now() + 5000;
    await callUnary(connections, rpc.increment, request, { endpoint, deadline }).catch(
      (error: unknown) => errors.push(asKvError(error)),
    );
  }
  connections.close();
  return errors;
}

async function scanned(client: QuorateClient, prefix = ''): Promise<readonly string[]> {
  const found: string[] = [];
  for await (const { kvs } of client.scan({ prefix: bytes(prefix), limit: 0, pageBytes: 1 }))
    for (const kv of kvs ?? []) found.push(text(kv.key) ?? '');
  return found;
}

const bySlot = (a: string, b: string): number =>
  slotOf(bytes(a)) - slotOf(bytes(b)) || Buffer.compare(bytes(a), bytes(b));

describe('pinned keys (keys that have a slot of their own)', function () {
  this.timeout(240_000);

  it('R76 R77 D31: move to another shard and back while they are incremented and leaders are killed, and each increment is applied once', () =>
    withCluster({ shards: 2 }, async (fixture) => {
      const { client, cluster } = fixture;
      const command = new QuorateCommand(cluster.endpoints);
      const counts = new Map<string, number>();
      const counting = startCounting(client, counts);
      try {
        await counting.waitForSteps(1, 60_000);
        const home = await ownerOf(client, slotOf(bytes('busy')));
        const other = home === 1 ? 2 : 1;
        const team = (await ownerOf(client, slotOf(bytes('{team}')))) === 1 ? 2 : 1;
        const pin = await pinTo(fixture, { key: 'busy', isPrefix: false, shard: other }, () =>
          restartLeader(fixture, home),
        );
        await pinTo(fixture, { key: '{team}', isPrefix: true, shard: team }, () =>
          restartLeader(fixture, team === 1 ? 2 : 1),
        );
        await counting.waitForSteps(1, 60_000);
        await cluster.waitUntilReady(30_000);
        expect(pin).to.include({ hashSlot: slotOf(bytes('busy')), prefix: false });
        expect(pin.slot).to.be.at.least(slotCount);

        await cluster.waitFor('every node points to the pin', 20_000, async () => {
          const answers = await staleAnswers(fixture, 'busy');
          return (
            answers.length > 0 &&
            answers.every(({ fields }) => fields.pinSlot === pin.slot && fields.shardId === other)
          );
        });
        const mixed = ['busy', '{busy}x'].map((key) => ({ get: { key: bytes(key) } }));
        const { results = [] } = await client.txn({ then: mixed });
        expect(results.map(({ get }) => get?.found)).to.deep.equal([true, true]);
        const whole = { then: teamKeys.map((key) => ({ get: { key: bytes(key) } })) };
        expect((await client.txn(whole)).results).to.have.length(teamKeys.length);

        expect(await scanned(client)).to.deep.equal(counters.toSorted(bySlot));
        expect(await scanned(client, '{team}')).to.deep.equal(teamKeys);
        await command.expect('slot pin x --shard 99', 1, /no shard 99/);
        await command.expect('slot pin --shard 1', 2, /name a key or a prefix/);
        await command.expect('slot map', 0, /begin with \{team\}/);
        // A pin can migrate like any other slot.
        const { slot } = pin;
        const move = { source: other, target: home, first: slot, last: slot };
        expect(await ended(fixture, await migrate(client, move))).to.include({ state: 'done' });
        await command.expect('slot unpin busy --wait', 0, /ok/);
        await client.changeCluster({ kind: 'unpinKeys', key: base64Of('{team}'), isPrefix: true });
        await cluster.waitFor('no pin is left', 60_000, async () => {
          return (await pinsOf(client)).length === 0;
        });
        await counting.waitForSteps(1, 60_000);
      } finally {
        await counting.stop();
      }
      await cluster.waitUntilReady(30_000);
      expect(await scanned(client)).to.deep.equal(counters.toSorted(bySlot));
      for (const [key, count] of counts)
        expect(text((await client.get({ key: bytes(key) })).kv?.value), key).to.equal(
          String(count),
        );
    }));
});
