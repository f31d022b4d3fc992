/**
 * The workload of stored forms. Under low thresholds, its values pass through every form in which a
 * node stores them, while the run's faults and migrations go on. All replies, backups and final values
 * must agree with a plain model. One family of keys lies in one slot, and the other is spread over several.
 */
import { takeClusterSnapshot } from '../../../src/backup/cut/cut.js';
import type { DumpItem } from '../../../src/backup/values/dump-item.js';
import { readDumpItems } from '../../../src/backup/values/read-items.js';
import { BackupRepository } from '../../../src/backup/format/repository.js';
import type { Cut } from '../../../src/backup/cut/slot-source.js';
import { writeBackup } from '../../../src/backup/writing/write-backup.js';
import { MemoryStore } from '../../backup/support/memory-store.js';
import { parse, type RedisValue } from '../../support/redis-client.js';
import { createClusterAccess, fetchSlots, isBackupRefusal } from '../node/backup-access.js';
import { ClientCalls } from '../node/clients/client-calls.js';
import type { NodeOperator } from '../node/node-operator.js';
import type { NodeWorld } from '../node/sim-node.js';
import { SimRandom } from '../random.js';
import { isOutcomeUnknown } from '../txn/txn-calls.js';
import type { FormPlan } from './form-plan.js';
import { KeyFamily, type Send } from './key-family.js';
import type { Step } from './model-keys.js';

const firstPlace = 940;
const requestMsMax = 4000;

interface Backup {
  readonly cut: Cut;
  /** The position of each family's journal before the backup began. */
  readonly positions: readonly number[];
}

export class FormWorkload {
  private readonly world: NodeWorld;
  private readonly operator: NodeOperator;
  private readonly random: SimRandom;
  private readonly calls: ClientCalls;
  private readonly families: readonly KeyFamily[];
  private readonly backups: Backup[] = [];

  constructor(world: NodeWorld, operator: NodeOperator, plan: FormPlan) {
    const { seed, tags } = world.plan;
    const random = new SimRandom(seed ^ 0xf0125);
    const common = { world, ...plan };
    this.world = world;
    this.operator = operator;
    this.random = random;
    this.calls = new ClientCalls(world, firstPlace, random.split());
    this.families = [
      new KeyFamily('narrow', { ...common, tags: tags.slice(0, 1), random: random.split() }),
      new KeyFamily('wide', { ...common, tags, random: random.split() }),
    ];
  }

  /** Runs two clients for each family, and takes backups, until the fault phase ends. */
  async work(): Promise<void> {
    const { world, random, families } = this;
    const clients = [...families, ...families].map((family, n) => {
      const send = this.createSender(new ClientCalls(world, firstPlace + 1 + n, random.split()));
      return this.repeat(600, () => (random.chance(0.7) ? family.write(send) : family.read(send)));
    });
    await Promise.all([...clients, random.chance(0.5) && this.repeat(8000, () => this.backUp())]);
  }

  /** Reads all values a last time. The caller limits the time for that. */
  async conclude(): Promise<void> {
    const send = this.createSender(this.calls);
    for (const family of this.families)
      while (!(await family.readFinalState(send))) await this.calls.pause(200);
  }

  /** Records the value that a watch or a range has shown for a string in chunks. */
  observeString(key: string, value: string): void {
    for (const family of this.families) family.observeString(key, value);
  }

  /** Throws unless the model explains all that was seen. Compression takes real time, so this runs last. */
  async check(): Promise<void> {
    for (const { cut, positions } of this.backups) {
      const items = await this.listItems(cut);
      for (const [n, family] of this.families.entries())
        family.observeBackup(items, positions[n] ?? 0);
      this.world.coverage.count('forms: backup compared');
    }
    for (const family of this.families) family.check();
  }

  private async repeat(pauseMsMax: number, act: () => Promise<void>): Promise<void> {
    for (;;) {
      await this.calls.pause(this.random.tailed(1, pauseMsMax));
      if (!this.world.isStormy) return;
      await act();
    }
  }

  private createSender(calls: ClientCalls): Send {
    const { trace } = this.world;
    return async (steps) => {
      const [argvs, key] = [steps.map(({ argv }) => argv), Buffer.from(steps[0]?.key ?? '')];
      try {
        const plainPort = { allowsAnyKeys: true };
        const replies = await calls.command(argvs, key, requestMsMax, 0, { plainPort });
        trace.mix(replies.join('').length);
        return steps.map((step, n) => normalizeReply(step, replies[n] ?? '-MISSING\r\n'));
      } catch (error) {
        if (trace.isRead) trace.line(`a job on ${String(key)} has failed: ${String(error)}`);
        return isOutcomeUnknown(error) ? 'unknown' : 'failed';
      }
    };
  }

  private async backUp(): Promise<void> {
    const { world, operator, calls, random } = this;
    const positions = this.families.map(({ journal }) => journal.position);
    try {
      const cut = await takeClusterSnapshot(createClusterAccess(world, operator, calls, random));
      this.backups.push({ cut: await fetchSlots(cut).finally(() => cut.close()), positions });
    } catch (error) {
      if (!isBackupRefusal(error)) throw error;
      world.trace.line(`no backup: ${error.message}`);
    }
  }

  /** Lists a backup as `quorate backup cat` does. */
  private async listItems(cut: Cut): Promise<readonly DumpItem[]> {
    const repository = new BackupRepository(new MemoryStore());
    const { manifest } = await writeBackup(repository, cut, {});
    const items: DumpItem[] = [];
    for await (const item of readDumpItems(repository, manifest, new Uint8Array()))
      items.push(item);
    return items;
  }
}

function normalizeReply({ normalize }: Step, encoded: string): RedisValue {
  if (encoded.startsWith('-')) return encoded.split(/\s/, 1)[0] ?? '';
  const reply = parse(encoded, 0)?.value ?? null;
  return normalize === undefined ? reply : normalize(reply);
}
