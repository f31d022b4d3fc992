/** Provides a replica with a key journal, and reads its snapshots the way that restore points do. */
import { expect } from 'chai';
import type { ReadJournalReply } from '../../../proto/messages.js';
import { computeTotals } from '../../../src/backup/format/records.js';
import { ByteReader, MiB, noBytes } from '../../../src/runtime/bytes.js';
import {
  readBackupParts,
  splitBackupParts,
  type PartsRequest,
} from '../../../src/shard/export/backup-scan.js';
import { openScan } from '../../../src/shard/export/backup-snapshot.js';
import { addChecksum } from '../../../src/shard/apply/codecs/content-checksum.js';
import { ContentChecksums } from '../../../src/shard/export/content-checksums.js';
import { readJournalPage, type JournalSource } from '../../../src/shard/export/journal-reader.js';
import {
  JournalRetention,
  type JournalPolicy,
} from '../../../src/shard/history/journal/journal-retention.js';
import type { JournalView } from '../../../src/shard/history/journal/key-journal.js';
import { decodeRecord } from '../../../src/shard/migration/migration-step.js';
import type { Slot } from '../../../src/slots/slot.js';
import { MemoryEngine, type Engine } from '../../../storage/index.js';
import { ManualClock } from '../../support/manual-clock.js';
import { put, write } from '../support/command-texts.js';
import { Replica, WholeShard, type MakeMachine } from '../support/replica.js';

export interface Snapshot extends JournalSource {
  readonly journal: JournalView;
  /** Holds the records of a full backup, which remain readable after a crash. */
  readonly records: Records;
}

export class JournaledShard {
  readonly clock = new ManualClock();
  readonly disk = { freeBytes: 1000 * MiB, reserveBytes: 100 * MiB };
  readonly logged: string[] = [];
  generation = 0;
  replica: Replica;
  /** A restarted node knows this policy at once, unless it is undefined. */
  policy: JournalPolicy | undefined;
  private retention: JournalRetention | undefined;

  constructor(engine: Engine = new MemoryEngine()) {
    this.replica = Replica.fresh(engine, 1, this.makeMachine);
    this.setPolicy({});
  }

  readonly makeMachine: MakeMachine = (engine, prefix) => {
    this.retention = new JournalRetention({
      engine,
      clock: this.clock,
      disk: this.disk,
      log: (_severity, _fields, message) => this.logged.push(message),
      onFatal: (error) => expect.fail(error.stack),
    });
    if (this.policy !== undefined) this.retention.setPolicy(this.policy);
    const machine = new WholeShard(engine, prefix);
    machine.keyJournal = this.retention.openJournal(1, prefix, this.generation);
    return machine;
  };

  setPolicy(policy: Partial<JournalPolicy>): void {
    this.policy = { isWanted: true, bytesMax: Infinity, newestPointMs: 0, ...policy };
    this.retention?.setPolicy(this.policy);
  }

  async put(keys: readonly string[], value = 'v'): Promise<void> {
    await this.replica.write(keys.map((key) => write(put(key, value))));
  }

  async pass(ms: number): Promise<void> {
    this.clock.jump(ms);
    await this.clock.settle();
  }

  /** Restarts the replica without the engine's last `lost` writes, and replays the log in other batches. */
  async restart(lost = 0): Promise<void> {
    const { applied, index, machine } = this.replica;
    machine.keyJournal?.close();
    this.replica = await this.replica.crash(lost);
    await this.replica.apply(applied.slice(applied.length - (index - this.replica.index)));
  }

  async openSnapshot(): Promise<Snapshot> {
    const { machine, prefix } = this.replica;
    const journal = machine.keyJournal?.openView() ?? expect.fail('the replica has no journal');
    const source = { prefix, journal, states: machine.knownSlots(), scan: await openScan(machine) };
    const checksums = new ContentChecksums(source.states, machine.sessionChecksums);
    await checksums.scanSessions(source.scan, prefix, () => true);
    return { ...source, records: await readWhole(source, checksums) };
  }
}

/** Reads all pages of the changes after a log index. */
export async function readPages(
  snapshot: Snapshot,
  afterIndex: number,
  slots: readonly Slot[] = [...snapshot.states.keys()],
): Promise<readonly ReadJournalReply[]> {
  const pages: ReadJournalReply[] = [];
  while (pages.at(-1)?.end !== true) {
    const cursor = pages.at(-1)?.next ?? noBytes;
    pages.push(await readJournalPage(snapshot, { slots, afterIndex, cursor }));
  }
  return pages;
}

/** Maps the slot, kind and key of each record to its change number and stored bytes. */
type Records = Map<string, string>;

/** Applies encoded records and tombstones, and returns their names, which sort like the engine's keys. */
function applyPart(
  target: Records,
  { slot, records }: ReadJournalReply['parts'][number],
): string[] {
  const names: string[] = [];
  for (const reader = new ByteReader(records); reader.remaining > 0;) {
    const { kind, key, change, stored } = decodeRecord(reader);
    const name = `${String(slot).padStart(5)} ${kind} ${Buffer.from(key).toString('latin1')}`;
    if (stored === undefined) target.delete(name);
    else target.set(name, `${change} ${Buffer.from(stored).toString('latin1')}`);
    names.push(name);
  }
  return names;
}

/** Reads all slots as a full backup does, and checks them against the shard's content checksums. */
async function readWhole(
  { scan, prefix, states }: JournalSource,
  checksums: ContentChecksums,
): Promise<Records> {
  const records: Records = new Map();
  for (const [slot, { instance, keys, checksum }] of states) {
    const instances = [{ slot, instance, keys, checksum }];
    let sum = 0;
    for (let after: Uint8Array | undefined = noBytes; after !== undefined;) {
      const request: PartsRequest = { prefix, instances, after, since: undefined };
      for (const part of splitBackupParts(await scan.run(readBackupParts, request))) {
        applyPart(records, part);
        sum = addChecksum(sum, computeTotals(part.records).sum);
        after = part.end ? undefined : part.next;
      }
    }
    expect(checksums.find(slot), `content checksum of slot ${slot}`).to.equal(sum);
  }
  return records;
}

/**
 * Checks that the earlier snapshot plus the journal equals the later one in all slots that are not
 * marked as replaced, and that each run is sorted. Returns the pages.
 */
export async function expectJournalBetween(
  earlier: Snapshot,
  later: Snapshot,
): Promise<readonly ReadJournalReply[]> {
  const afterIndex = earlier.journal.position.appliedIndex;
  const slots = [...later.states.keys()].filter(
    (slot) => (later.journal.replacedIndexes.get(slot) ?? 0) <= afterIndex,
  );
  const records = new Map(earlier.records);
  const pages = await readPages(later, afterIndex, slots);
  let previous = '';
  for (const { parts, gap, continuesRun } of pages) {
    expect(gap, 'gap').to.equal(false);
    if (!continuesRun) previous = '';
    for (const name of parts.flatMap((part) => applyPart(records, part))) {
      if (name <= previous) expect.fail(`a run has ${name} after ${previous}`);
      previous = name;
    }
  }
  const expected = later.records;
  const differing = [...records.keys(), ...expected.keys()].filter(
    (name) =>
      records.get(name) !== expected.get(name) && slots.includes(Number.parseInt(name) as Slot),
  );
  expect(differing.slice(0, 5), 'records that differ').to.deep.equal([]);
  return pages;
}
