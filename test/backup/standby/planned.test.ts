/** Tests which point a planned promotion waits for, and how it notices writers. */
import { expect } from 'chai';
import { KeyEventKind, type KeyEvent } from '../../../proto/messages.js';
import type { PointSlot } from '../../../src/backup/format/slot-table.js';
import {
  PrimaryCheck,
  type PrimaryAccess,
  type PrimaryEvents,
} from '../../../src/backup/standby/primary-check.js';
import { hasReached, type PrimaryCut } from '../../../src/backup/standby/primary-cut.js';
import { readPrimaryCredentials } from '../../../src/cli/standby/primary-access.js';
import { noBytes } from '../../../src/runtime/bytes.js';
import { UsageError } from '../../../src/runtime/command-errors.js';
import { notAppliedError } from '../../../src/runtime/errors.js';
import { sleep } from '../../../src/runtime/waits.js';
import type { StoredValue } from '../../../src/shard/apply/codecs/value-codec.js';
import { metadataBytes } from '../../../src/shard/values/element-codec.js';
import {
  emptySummary,
  encodeExpirySummary,
} from '../../../src/shard/values/field-expiry/field-codec.js';
import { slotCount, slotOf } from '../../../src/slots/slot.js';
import { sourceIdentity } from '../../sim/standby/standby-cluster.js';
import type { PointSite } from '../retention/point-site.js';
import { readFailure, StandbySite } from './standby-site.js';

const { PUT, DELETE, EXPIRED } = KeyEventKind;
const cutRevision = 100;
const logTimeMs = 5000;
const plainValue: StoredValue = { revision: 1, ordinal: 0, expiresAtMs: 0, bytes: noBytes };
const leasedValue: StoredValue = { ...plainValue, lease: { key: Buffer.from('l'), revision: 1 } };

/** Returns a hash that the expiry sweep visits at this log time. */
function createHash(watermarkMs: number): StoredValue {
  const summary = encodeExpirySummary({ ...emptySummary, expiredCount: 1, watermarkMs });
  const bytes = Buffer.concat([Buffer.alloc(metadataBytes), summary]);
  return { ...plainValue, type: 'hash', isExpanded: true, bytes };
}

/** Like a real watch, this one first reports its position, and only later that it has caught up. */
class FakePrimary implements PrimaryAccess {
  identity = sourceIdentity;
  /** The log of the only shard ends at this index. */
  index = 0;
  failure: Error | undefined;
  readonly values = new Map<string, StoredValue>();
  private readonly events: KeyEvent[] = [];
  private readonly site: PointSite;

  constructor(site: PointSite) {
    this.site = site;
  }

  emit(kind: number, key: string, type = '', revision = cutRevision + 1): void {
    const kv = { key: Buffer.from(key), value: noBytes, expiresAtMs: 0, revision, type };
    this.events.push({ kind, kv });
  }

  topology(): ReturnType<PrimaryAccess['topology']> {
    const slots = ['a', 'bb', 'ccc', 'dddd'].map((key) => {
      const slot = slotOf(Buffer.from(key));
      return { first: slot, last: slot, shardId: key.length, epoch: 1 };
    });
    return Promise.resolve({ identity: this.identity, slots, pins: [] });
  }

  takeCut(): Promise<PrimaryCut> {
    return Promise.resolve({
      shards: [{ shard: 1, index: this.index, generation: 0, logTimeMs }],
      slots: [],
      findChange: () => cutRevision,
      readValue: (key) => Promise.resolve(this.values.get(Buffer.from(key).toString())),
      close: () => Promise.resolve(),
    });
  }

  async *watch(token: Uint8Array | undefined, signal: AbortSignal): AsyncIterable<PrimaryEvents> {
    let position = token?.[0] ?? this.events.length;
    yield { events: [], token: Buffer.of(position), isCatchingUp: true };
    while (!signal.aborted) {
      await sleep(this.site.clock, 500, signal);
      if (this.failure !== undefined) throw this.failure;
      const events = this.events.slice(position);
      position += events.length;
      yield { events, token: Buffer.of(position) };
    }
  }

  readLogTime(): Promise<number> {
    return Promise.resolve(logTimeMs);
  }
}

describe('a planned promotion', () => {
  type Step = () => unknown;
  let standby: StandbySite;
  let site: PointSite;

  beforeEach(async () => {
    standby = await StandbySite.start();
    ({ site } = standby);
  });

  /** Runs one step in each second, and then lets time pass until the command has ended. */
  async function runDuring<T>(command: Promise<T>, steps: readonly Step[]): Promise<T> {
    const progress = { hasEnded: false };
    const end = (): unknown => (progress.hasEnded = true);
    command.then(end, end);
    for (let n = 0; !progress.hasEnded; n++) {
      await site.clock.settle();
      await steps[n]?.();
      site.clock.jump(1000);
    }
    return command;
  }
  const point = (): Promise<unknown> => site.point();
  const catchUp = (): Promise<unknown> => {
    site.nowMs = site.clock.wallMs();
    return site.put('{a}1', 'last').point();
  };

  describe('without the primary', () => {
    const promoteDuring = async (steps: readonly Step[]): Promise<number> =>
      (await runDuring(standby.promote({ planned: true }), steps)).state.point;

    it('D737: takes the second new point, and says what it cannot check', async () => {
      expect(await promoteDuring([catchUp, point])).to.equal(3);
      expect(site.warnings.join())
        .to.include('cannot check that the writers have stopped')
        .and.to.match(/clock of quorate backup run is at least .* ahead/)
        .and.not.to.include('written after');
    });

    it('D737: takes no point that a lagging copy delivers late', async () => {
      expect(await promoteDuring([point, point, point, catchUp])).to.equal(5);
      expect(site.warnings.join()).to.include('the location lags or the clocks differ');
    });

    it('leaves a margin for the clocks', async () => {
      site.nowMs = site.clock.wallMs() + 1000 - 2 * site.intervalMs;
      expect(await promoteDuring([point, point, point])).to.equal(4);
    });

    it('warns of writes that follow its start', async () => {
      await promoteDuring([catchUp, () => site.put('{b}1', 'late').point()]);
      expect(site.warnings.join()).to.include('point 3 has records that were written after');
    });

    it('waits for the backup after a restart of the log', async () => {
      const restart = (): Promise<unknown> => site.restart().point();
      expect(await promoteDuring([catchUp, restart, point, () => site.backup()])).to.equal(5);
    });

    it('advises no loss if the location is empty or not named', async () => {
      site.store.files.clear();
      for (const options of [{}, { source: undefined }])
        expect(await standby.refuse({ planned: true }, options)).not.to.match(/--force|--point \d/);
    });
  });

  describe('with the primary', () => {
    let fake: FakePrimary;
    let primary: PrimaryCheck;

    beforeEach(() => {
      fake = new FakePrimary(site);
      primary = new PrimaryCheck(fake, site.clock);
    });
    afterEach(() => primary.close());

    const promoteDuring = async (steps: readonly Step[]): Promise<number> =>
      (await runDuring(standby.promote({ planned: true }, {}, { primary }), steps)).state.point;
    const refuseAfter = (step: Step): Promise<string> =>
      runDuring(standby.refuse({ planned: true }, { primary }), [step, point, point]);

    it('D782: waits for the end of the log, whatever the clocks say', async () => {
      fake.index = 4;
      const last = (): unknown => site.put('{a}1', 'last').point();
      expect(await promoteDuring([point, point, point, point, point, point, last])).to.equal(8);
      await standby.expectPoint(8);
    });

    it('D782: compares change numbers across splits, merges and pins, and never two generations', async () => {
      const state = await site.log.readState(1);
      const slot = state.slots.get(slotOf(Buffer.from('a'))) as PointSlot;
      const position = { shard: 1, index: 3, generation: 0, logTimeMs };
      const reaches = (shard: object, changed: object): boolean =>
        hasReached(state, {
          shards: [{ ...position, ...shard }],
          slots: [slot, { ...slot, ...changed }],
        });
      const [later, other] = [{ change: slot.change + 1 }, { shard: 2, index: 99 }];
      const pin = { slot: slotCount, pin: { key: btoa('{a}1'), isPrefix: false } };
      expect([reaches({}, {}), reaches(other, {}), reaches({}, pin)]).not.to.include(false);
      expect([
        reaches({ index: 4 }, {}),
        reaches({ index: 1, generation: 1 }, {}),
        reaches(other, later),
        reaches(other, { ...pin, ...later }),
      ]).not.to.include(true);
    });

    it('refuses the endpoints of another cluster', async () => {
      fake.identity = 'other/1';
      expect(await refuseAfter(() => undefined)).to.include(
        '--primary names another cluster (other/1)',
      );
    });

    it('D783: names each shard that clients write, and changes nothing', async () => {
      fake.values.set('bb', plainValue).set('ccc', createHash(logTimeMs + 1));
      fake.values.set('dddd', leasedValue);
      const refusal = await refuseAfter(() => {
        fake.emit(DELETE, 'bb');
        fake.emit(PUT, 'a');
        fake.emit(PUT, 'ccc', 'hash');
        fake.emit(PUT, 'dddd');
      });
      expect(refusal).to.match(/in shard 1 \(key "a"\), shard 2 .*shard 3 .*shard 4 /);
    });

    it('D783: takes neither expiry nor a write within the cut for a writer', async () => {
      fake.values.set('hash', createHash(logTimeMs)).set('leased', leasedValue);
      const expire = (): void => {
        fake.emit(PUT, 'early', '', cutRevision);
        fake.emit(EXPIRED, 'lock');
        fake.emit(PUT, 'hash', 'hash');
        fake.emit(DELETE, 'hash', 'hash');
        fake.emit(DELETE, 'leased');
      };
      expect(await promoteDuring([point, expire, point])).to.equal(3);
    });

    it('D783: notices a write just before the commit point', async () => {
      const topology = (): ReturnType<typeof standby.cluster.client.topology> => {
        if (standby.cluster.record.applied?.point === 3) fake.emit(PUT, 'a');
        return standby.cluster.client.topology();
      };
      const promotion = standby.promote({ planned: true }, { topology }, { primary });
      expect(await readFailure(runDuring(promotion, [point, point]))).to.include('still write');
      expect(await promotion.catch((error: unknown) => error)).to.be.instanceOf(UsageError);
      expect(standby.cluster.record.state).to.equal('following');
    });

    it('is not overtaken forever by an agent that is faster than the watch', async () => {
      const { client } = standby.cluster;
      let calls = 0;
      const promoteStandby: typeof client.promoteStandby = (request) =>
        ++calls === 1
          ? client.promoteStandby({ ...request, targetId: 0 })
          : client.promoteStandby(request);
      const watch = fake.watch.bind(fake);
      fake.watch = (token, signal) => {
        expect(calls).to.equal(0);
        return watch(token, signal);
      };
      const promotion = standby.promote({ planned: true }, { promoteStandby }, { primary });
      await runDuring(promotion, [point, point]);
      expect(calls).to.equal(3);
    });

    for (const [code, message] of [
      ['KV_COMPACTED', 'or have flushed it'],
      ['KV_FORBIDDEN', 'cannot check the primary for writers'],
    ] as const)
      it(`D783: refuses if the watch ends with ${code}`, async () => {
        const fail = (): unknown => (fake.failure = notAppliedError(code, 'ended'));
        expect(await refuseAfter(fail)).to.include(message);
      });

    it('can be repeated after its commit point, when the primary is gone', async () => {
      await promoteDuring([point, point]);
      fake.topology = () => Promise.reject(new Error('unreachable'));
      const options = { primary: new PrimaryCheck(fake, site.clock) };
      expect(await standby.promote({ planned: true }, {}, options)).to.have.property('promotedMs');
    });

    it("uses the standby's certificates by default, and never its token", () => {
      const base = { endpoints: '', timeout: '1s', output: 'table' } as const;
      const flags = { ...base, tls: 'dr', tlsName: 'n', authToken: 'secret' };
      expect(readPrimaryCredentials(flags)).to.eql({ tls: 'dr', tlsName: 'n' });
      expect(readPrimaryCredentials({ ...flags, primaryTls: false })).to.eql({});
      const own = { ...flags, primaryTls: 'p', primaryAuthToken: 't' };
      expect(readPrimaryCredentials(own)).to.eql({ tls: 'p', tlsName: 'n', token: 't' });
    });
  });
});
