import { expect } from 'chai';
import { MemoryEngine } from '../../../storage/index.js';
import { slotOf } from '../../../src/slots/slot.js';
import {
  decodeCommand,
  encodeExpire,
  encodeWrites,
  type Command,
} from '../../../src/shard/apply/codecs/command-codec.js';
import { spansSlots } from '../../../src/shard/apply/commands/write-slot.js';
import {
  bytes,
  increment,
  put,
  remove,
  session,
  text,
  transaction,
  write,
} from '../support/command-texts.js';
import { HookedEngine } from '../support/hooked-engine.js';
import { entryOf, Replica } from '../support/replica.js';
import { ServedShard } from '../support/served-shard.js';

/** Returns the expire commands that the leader has proposed. */
function expires(served: ServedShard): readonly Extract<Command, { kind: 'expire' }>[] {
  return served.group.proposed.map(decodeCommand).filter((each) => each.kind === 'expire');
}

const lost = { kind: 'unknown', reason: 'steppedDown' } as const;

describe('key expiry in the state machine', () => {
  it('D22: hides a key once its TTL has elapsed in log time, and removes it with an expire command', async () => {
    const replica = Replica.fresh();
    await replica.one(write(put('k', 'v', { ttlMs: 100 })), 1000);
    expect(await replica.get('k')).to.include({ expiresAtMs: 1100 });
    expect(
      await replica.one(write(put('k', 'w', { condition: { kind: 'absent' } })), 1099),
    ).to.include({ applied: false });
    expect(await replica.one(write(remove('k')), 1100)).to.include({ existed: false });
    expect(replica.machine.keys).to.equal(1);
    await replica.apply([encodeExpire(await replica.due('k'), 1100)]);
    expect(replica.machine.keys).to.equal(0);
  });

  it('D22: applies a command with an older timestamp at the current log time', async () => {
    const replica = Replica.fresh();
    await replica.one(write(put('k', 'v', { ttlMs: 100 })), 5000);
    await replica.one(write(put('l', 'v', { ttlMs: 100 })), 1000);
    expect(replica.machine.logTimeMs).to.equal(5000);
    expect(await replica.get('l')).to.include({ expiresAtMs: 5100 });
    const again = await Replica.load(replica.engine);
    expect(again.machine.logTimeMs).to.equal(5000);
  });

  it('D22: keeps a key that was overwritten before the expire command for its old value is applied', async () => {
    const replica = Replica.fresh();
    for (const [name, newer] of [
      ['put with a ttl', put('k', 'new', { ttlMs: 100 })],
      ['put for ever', put('k', 'new')],
      ['increment', increment('k', 1)],
    ] as const) {
      await replica.one(write(remove('k')), replica.machine.logTimeMs);
      const nowMs = replica.machine.logTimeMs + 1000;
      await replica.one(write(put('k', '1', { ttlMs: 100 })), nowMs);
      const due = await replica.due('k');
      await replica.one(write(newer), nowMs + 50);
      const before = await replica.get('k');
      await replica.apply([encodeExpire(due, nowMs + 100)]);
      expect(
        await replica.engine.getMany([replica.machine.valueKey(slotOf(bytes('k')), bytes('k'))]),
        name,
      ).to.not.deep.equal([undefined]);
      if (name !== 'increment') expect(await replica.get('k'), name).to.deep.equal(before);
    }
  });

  it('D22: ignores an expire command for a key whose expiry time has not been reached', async () => {
    const replica = Replica.fresh();
    await replica.one(write(put('k', 'v', { ttlMs: 100 })), 1000);
    const due = await replica.due('k');
    await replica.apply([encodeExpire(due, 1099)]);
    expect(replica.machine.keys).to.equal(1);
    expect(await replica.due('k')).to.deep.equal(due);
  });

  it('counts keys correctly when an expired one is rewritten before its removal', async () => {
    const replica = Replica.fresh();
    await replica.one(write(put('k', 'v', { ttlMs: 10 })), 1000);
    await replica.one(write(put('k', 'w')), 2000);
    expect(replica.machine.keys).to.equal(1);
    expect(await replica.due('k')).to.deep.equal([]);
    await replica.one(write(remove('k')), 2000);
    expect(replica.machine.keys).to.equal(0);
  });

  it('stores the largest possible TTL so that the key can still be read, also after a restart', async () => {
    const replica = Replica.fresh();
    const far = Number.MAX_SAFE_INTEGER;
    await replica.one(write(put('k', 'v', { ttlMs: far })));
    expect(await replica.get('k')).to.include({ expiresAtMs: far });
    const swap = write(put('k', 'w', { returnPrevious: true }), session(1, 1));
    const first = await replica.one(swap);
    expect(await replica.one(swap), 'from the record').to.deep.equal(first);
    const again = await Replica.load(replica.engine);
    expect(text((await again.get('k'))?.value ?? bytes(''))).to.equal('w');
  });
});

describe('a put that keeps the expiry', () => {
  const keep = put('k', 'w', { ttlMs: 500, keepsExpiry: true });

  it('D886: uses its TTL only for a key that is missing, permanent or expired', async () => {
    const cases = [
      { ttlMs: undefined, expiresAtMs: 1550 },
      { ttlMs: 0, expiresAtMs: 1550 },
      { ttlMs: 50, expiresAtMs: 1550 },
      { ttlMs: 51, expiresAtMs: 1051 },
      { ttlMs: 9000, expiresAtMs: 10_000 },
    ];
    for (const { ttlMs, expiresAtMs } of cases) {
      const replica = Replica.fresh();
      if (ttlMs !== undefined) await replica.one(write(put('k', 'v', { ttlMs })), 1000);
      await replica.one(write(keep), 1050);
      expect(await replica.get('k')).to.deep.include({ value: bytes('w'), expiresAtMs });
    }
  });

  it('D886: is applied once if it is retried after the upgrade', async () => {
    const plain = put('k', 'w', { ttlMs: 500 });
    const [first, retry, firstTxn, retriedTxn] = await Replica.fresh().write([
      write(plain, session(1, 1)),
      write(keep, session(1, 1)),
      write(transaction([], [plain], [plain]), session(2, 1)),
      write(transaction([], [keep], [keep]), session(2, 1)),
    ]);
    expect(retry).to.deep.equal(first).and.include({ applied: true });
    expect(retriedTxn).to.deep.equal(firstTxn).and.include({ succeeded: true });
  });

  it('D886: is not logged below cluster level 9, where it needs a round', async () => {
    for (const level of [8, 9]) {
      const served = ServedShard.leading();
      served.level = level;
      const { results } = await served.written(write(keep));
      expect(spansSlots(results[0])).to.equal(level === 8);
      const logged = served.group.proposed
        .map(decodeCommand)
        .flatMap((each) => (each.kind === 'writes' ? each.writes : []));
      expect(logged.map(({ operation }) => operation)).to.deep.equal(level === 9 ? [keep] : []);
    }
  });
});

describe('key expiry driven by the shard leader', () => {
  it('D22: removes an expired key in an idle shard, with a log entry that also advances log time', async () => {
    const served = ServedShard.leading();
    await served.written(write(put('k', 'v', { ttlMs: 250 })));
    const writtenMs = served.replica.machine.logTimeMs;
    await served.pass(200);
    expect(await served.values(['k'])).to.deep.equal(['v']);
    expect(served.replica.machine.logTimeMs, 'idle').to.equal(writtenMs);
    await served.pass(100);
    expect(served.replica.machine.logTimeMs).to.equal(writtenMs + 300);
    expect(await served.values(['k'])).to.deep.equal([undefined]);
    expect(served.replica.machine.keys).to.equal(0);
    expect(expires(served)).to.have.length(1);
  });

  it('D22: writes no log entry while no key is due', async () => {
    const served = ServedShard.leading();
    await served.written(write(put('k', 'v')), write(put('l', 'v', { ttlMs: 3_600_000 })));
    for (let n = 0; n < 20; n++) await served.pass(1000);
    expect(served.group.proposed).to.have.length(1);
  });

  it("D22: is proposed neither by a follower nor by a leader that has not yet established the shard's clock", async () => {
    const served = ServedShard.leading();
    await served.written(write(put('k', 'v', { ttlMs: 100 })));
    served.group.stepDown(lost);
    for (let n = 0; n < 5; n++) await served.pass(1000);
    served.group.elect();
    await served.pass(100);
    expect(expires(served)).to.have.length(0);
    served.group.noticed();
    await served.pass(100);
    expect(expires(served)).to.have.length(1);
    expect(served.replica.machine.keys).to.equal(0);
  });

  it('D22: hides keys that expired without a leader before the next leader answers a read', async () => {
    const served = ServedShard.leading();
    await served.written(write(put('k', 'v', { ttlMs: 100 })));
    served.group.stepDown(lost);
    served.clock.stall(14_000);
    served.group.elect();
    const opened: Uint8Array[] = [];
    const { machine } = served.replica;
    const open = (command: Uint8Array): void => void opened.push(command);
    machine.onLeadership({
      leading: true,
      readClocks: served.group.readClocks,
      proposeFirstCommand: open,
    });
    expect(opened).to.have.length(1);
    // The group applies the new leader's first command before it serves any read.
    await served.replica.apply(opened);
    expect(machine.logTimeMs).to.equal(served.clock.wallMs());
    expect(await served.values(['k'])).to.deep.equal([undefined]);
  });

  it("D22: ignores jumps of the leader's own wall clock", async () => {
    const served = ServedShard.leading();
    await served.written(write(put('k', 'v', { ttlMs: 10_000 })));
    served.clock.wallOffsetMs += 365 * 86_400_000;
    await served.pass(9000);
    expect(await served.values(['k'])).to.deep.equal(['v']);
    expect(expires(served)).to.have.length(0);
    served.clock.wallOffsetMs -= 10 * 365 * 86_400_000;
    await served.pass(1000);
    expect(await served.values(['k'])).to.deep.equal([undefined]);
  });

  it('D22: removes expired keys in size-limited batches, one at a time, until none is left', async () => {
    const served = ServedShard.leading();
    const keys = Array.from({ length: 1200 }, (_, n) => `{${n % 3}}${n}`);
    await served.written(...keys.map((key) => write(put(key, 'v', { ttlMs: 100 }))));
    served.group.atOnce = false;
    await served.pass(150);
    await served.pass(150);
    expect(
      expires(served).map(({ due }) => due.length),
      'the first one waits',
    ).to.deep.equal([500]);
    served.group.atOnce = true;
    await served.group.applyWaiting();
    for (let n = 0; n < 4; n++) await served.pass(100);
    expect(expires(served).map(({ due }) => due.length)).to.deep.equal([500, 700]);
    expect(served.replica.machine.keys).to.equal(0);
  });

  it('skips slots without expiring keys', async () => {
    const engine = new HookedEngine();
    const served = new ServedShard(Replica.fresh(engine));
    served.group.lead();
    await served.written(write(put('{1}', 'v', { ttlMs: 100 })));
    await served.written(write(put('{2}', 'v', { ttlMs: 100 })), write(remove('{2}')));
    for (let n = 0; n < 4; n++) await served.pass(100);
    const looks = engine.iterators;
    expect(looks).to.be.greaterThan(0);
    for (let n = 0; n < 10; n++) await served.pass(100);
    expect(engine.iterators).to.equal(looks);
  });

  it('is retried by the next leader if the proposal was lost', async () => {
    const served = ServedShard.leading();
    await served.written(write(put('k', 'v', { ttlMs: 100 })));
    served.group.atOnce = false;
    await served.pass(150);
    expect(served.group.waiting).to.have.length(1);
    served.group.stepDown(lost);
    served.group.atOnce = true;
    served.group.lead();
    await served.pass(100);
    await served.pass(100);
    expect(served.replica.machine.keys).to.equal(0);
  });

  it('continues after a restart and after a snapshot', async () => {
    const replica = Replica.fresh();
    await replica.one(write(put('k', 'v', { ttlMs: 100 }), session(1, 1, { notAfterMs: 1100 })));
    for (const after of [
      await Replica.load(replica.engine),
      await replica.copyTo(new MemoryEngine(), 2),
    ]) {
      const served = new ServedShard(after);
      served.group.lead();
      await served.pass(100);
      expect(after.machine.keys).to.equal(0);
      expect(await after.due('k')).to.deep.equal([]);
    }
  });

  it('misses no key that is written while the leader scans its slot', async () => {
    const engine = new HookedEngine();
    const served = new ServedShard(Replica.fresh(engine));
    served.group.lead();
    await served.written(write(put('{s}a', 'v', { ttlMs: 100 })));
    await served.written(write(remove('{s}a')));
    // The leader's scan sees an empty index, and {s}b is written before the scan returns.
    engine.onPage = async () => {
      const nowMs = served.replica.machine.logTimeMs;
      await served.replica.write([write(put('{s}b', 'v', { ttlMs: 50 }))], nowMs);
    };
    await served.pass(100);
    expect(served.replica.machine.keys).to.equal(1);
    for (let n = 0; n < 3; n++) await served.pass(100);
    expect(served.replica.machine.keys).to.equal(0);
    expect(await served.replica.due('{s}')).to.deep.equal([]);
  });

  it('misses no key that is being applied while the leader scans its slot', async () => {
    const engine = new HookedEngine();
    const served = new ServedShard(Replica.fresh(engine));
    served.group.lead();
    const { machine } = served.replica;
    await served.written(
      write(put('{s}a', 'v', { ttlMs: 100 })),
      write(put('{s}b', 'v', { ttlMs: 5000 })),
    );
    await served.replica.one(write(remove('{s}a')), machine.logTimeMs);
    // The leader scans after the write is applied, but before it is in the engine.
    const batch = engine.batch();
    const command = encodeWrites([write(put('{s}c', 'v', { ttlMs: 300 }))], machine.logTimeMs);
    await machine.apply([entryOf(command, 99)], batch);
    await served.pass(100);
    await engine.write(batch, { sync: false });
    machine.onWritten();
    for (let n = 0; n < 4; n++) await served.pass(100);
    expect(machine.keys, '{s}b alone').to.equal(1);
  });

  it('stops when the leader closes, without further engine reads', async () => {
    const engine = new HookedEngine();
    const served = new ServedShard(Replica.fresh(engine));
    served.group.lead();
    const keys = ['{1}', '{2}', '{3}'];
    await served.written(...keys.map((key) => write(put(key, 'v', { ttlMs: 100 }))));
    engine.onPage = async () => {
      served.shard.close();
      await engine.close();
    };
    const before = engine.iterators;
    await served.pass(100);
    await served.pass(100);
    expect(engine.iterators - before).to.equal(1);
    expect(expires(served).length).to.be.at.most(1);
    expect(served.fatal).to.deep.equal([]);
  });
});
