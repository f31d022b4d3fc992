/** Tests pins of leases and their keys, and the command of `quorate recover advance`. */
import { expect } from 'chai';
import type { TopologyReply } from '../../../proto/messages.js';
import type { AdvanceRevisionsRequest } from '../../../proto/shard-call-messages.js';
import { runAdvance } from '../../../src/cli/cluster/recover-advance.js';
import { PinDrivers } from '../../../src/cluster/migration/pin-drivers.js';
import type { MetaCommand } from '../../../src/meta/commands/schema.js';
import { emptyTopology, type Topology } from '../../../src/meta/topology/topology.js';
import { SlotOwnership } from '../../../src/shard/migration/slot-state.js';
import { slotOf, toSlotOrPin } from '../../../src/slots/slot.js';
import { bytes, put, write } from '../support/command-texts.js';
import { attach, grantWithKeys, revoke } from '../support/leases.js';
import { pinAt, sayOfPin } from '../support/pinning.js';
import { ServedShard } from '../support/served-shard.js';
import { TwoShards } from '../support/two-shards.js';

const home = slotOf(bytes('a'));
const slot = toSlotOrPin(16_384);

/** Runs the pin driver for this prefix, and returns what it reports to the metadata group. */
async function drivePin(served: ServedShard, prefix: string): Promise<string | undefined> {
  const key = Buffer.from(prefix).toString('base64');
  const pin = { slot, key, isPrefix: true, state: 'pinning', shard: 1, target: 1, migration: 1 };
  const slots = [{ first: 0, last: 16_383, shard: 1, epoch: 1 }];
  const topology = { ...emptyTopology, slots, pins: [pin] } as unknown as Topology;
  const reports: MetaCommand[] = [];
  const drivers = new PinDrivers({
    clock: served.clock,
    log: () => undefined,
    topology: () => topology,
    shards: () => [served.shard],
    proposeMetaCommand: (command) => Promise.resolve(void reports.push(command)),
    onFatal: (error) => served.fatal.push(error),
  });
  drivers.reconcile();
  await served.until('a report', () => reports.length > 0);
  drivers.close();
  return reports[0]?.kind;
}

describe('pins and leases', () => {
  it('D159: cancels a pin that has a key without its lease, or a lease without its key', async () => {
    for (const prefix of ['{a}key', '{a}lease']) {
      const served = ServedShard.leading();
      const lease = await grantWithKeys(served.replica, '{a}lease', ['{a}key']);
      expect(await drivePin(served, prefix)).to.equal('pinCancelled');
      await served.replica.one(revoke(lease));
      expect(served.replica.machine.keys).to.equal(0);
      // A later leader reports the same, although the lease is gone.
      expect(await drivePin(served, prefix)).to.equal('pinCancelled');
      expect(served.shard.slotState(home).pins).to.deep.equal([]);
    }
  });

  it('D159: keeps a lease from ending while a pin is being checked', async () => {
    const served = ServedShard.leading();
    const { replica } = served;
    await grantWithKeys(replica, '{a}lease', ['{a}key']);
    await sayOfPin(replica, {
      kind: 'pin',
      pin: slot,
      id: 1,
      key: bytes('{a}key'),
      isPrefix: true,
    });
    await served.pass(5000);
    expect(await drivePin(served, '{a}key')).to.equal('pinCancelled');
    await served.pass(100);
    expect(replica.machine.keys).to.equal(0);
  });

  it('pins a key that was detached, and then rejects attaching it', async () => {
    const served = ServedShard.leading();
    const { replica } = served;
    const lease = await grantWithKeys(replica, '{a}lease', ['{a}key', '{a}other']);
    await replica.one(write(put('{a}key', 'plain')));
    expect(await drivePin(served, '{a}key')).to.equal('pinFilled');
    await sayOfPin(replica, { kind: 'cancel', pin: slot, hashSlot: home });
    expect(served.shard.slotState(slot).ownership).to.equal(SlotOwnership.owned);
    expect(await replica.one(attach('{a}key', lease))).to.include({ refusal: 'tooManySlots' });
    await replica.one(revoke(lease));
    expect(replica.machine.keys).to.equal(1);
  });
});

describe('advancing revisions', () => {
  it('D160: raises written slots, unwritten slots and pins, but no slot that is migrating', async () => {
    const migrating = slotOf(bytes('b'));
    const shards = new TwoShards([migrating]);
    const served = new ServedShard(shards.source);
    served.group.lead();
    await shards.source.write([write(put('{a}1', 'v')), write(put('{b}1', 'v'))]);
    await pinAt(shards.source, { slot, key: bytes('{a}pinned'), isPrefix: false }, 1);
    await shards.begin();
    expect(
      await served.shard.advanceRevisions([
        { first: 0, last: 2000 },
        { first: 4000, last: 15_000 },
      ]),
    ).to.deep.equal([
      { first: 2001, last: migrating - 1 },
      { first: migrating + 1, last: 3999 },
      { first: 15_001, last: 16_384 },
    ]);
    const results = await shards.source.write(
      ['{a}1', '{a}pinned', '{f}'].map((key) => write(put(key, 'v'))),
    );
    for (const result of results) expect(result).to.have.property('revision').above(1e9);
    await shards.migrate();
    expect(shards.target.change('b')).to.equal(1);
  });

  it('asks each shard from the command line, and names the slots that are left', async () => {
    const requests: AdvanceRevisionsRequest[] = [];
    const answers = [[{ first: 0, last: 99 }], [{ first: 101, last: 16_383 }]];
    const client = {
      topology: () =>
        Promise.resolve({
          shards: [{ shardId: 1 }, { shardId: 2 }],
          pins: [{ slot }],
        } as unknown as TopologyReply),
      advanceRevisions: (request: AdvanceRevisionsRequest) =>
        Promise.resolve({ advancedSlots: answers[requests.push(request) - 1] ?? [] }),
    };
    const error: unknown = await runAdvance(client, { output: 'json' }, 0).catch(
      (cause: unknown) => cause,
    );
    expect(String(error)).to.match(/slots 100, ?16384 are moving/);
    expect(requests[1]).to.deep.equal({ shardId: 2, skippedSlots: answers[0] });
  });

  it('needs cluster level 5', async () => {
    const served = ServedShard.leading();
    served.level = 4;
    const error: unknown = await served.shard.advanceRevisions([]).catch((cause: unknown) => cause);
    expect(error).to.include({ code: 'KV_UNIMPLEMENTED' });
    expect(served.group.proposed).to.deep.equal([]);
  });
});
