/**
 * A process that runs `standby follow` or `standby promote` in the simulation. Its calls wait until the
 * simulation delivers them. The simulation waits for its file and zlib work, so that the timing of the
 * thread pool never changes a run.
 */
import { setImmediate } from 'node:timers/promises';
import type { StandbyTarget } from '../../../proto/messages.js';
import type { BackupRepository } from '../../../src/backup/format/repository.js';
import type { ApplierOptions } from '../../../src/backup/standby/standby-applier.js';
import type { StandbyClient } from '../../../src/backup/standby/standby-records.js';
import { StandbySource } from '../../../src/backup/standby/source.js';
import type { TargetData } from '../../../src/backup/standby/slot-updates.js';
import { sourceIdentity } from './standby-cluster.js';

/** A call fails with this error if it times out, or if its process is killed. */
export class LostCall extends Error {}

export interface PendingCall {
  /** The shard that receives the call, or 0 for the metadata group. */
  readonly group: number;
  /** Executes the request, and returns a function that delivers the reply. It can be called repeatedly. */
  readonly execute: () => Promise<() => void>;
  readonly fail: () => void;
  /** This function is set from the execution of the request until its reply is delivered. */
  deliverReply?: (() => void) | undefined;
}

class ObservedSource extends StandbySource {
  /** The number of operations that wait for the thread pool, perhaps while another shard has a call. */
  busy = 0;

  override withChanges<T>(
    applied: StandbyTarget,
    target: StandbyTarget,
    use: (data: TargetData) => Promise<T>,
  ): Promise<T> {
    return this.count(1, () =>
      super.withChanges(applied, target, (data) => this.count(-1, () => use(this.observe(data)))),
    );
  }

  override async openBackup(name: string): Promise<TargetData> {
    return this.observe(await super.openBackup(name));
  }

  private observe({ updates, openReader }: TargetData): TargetData {
    return {
      updates,
      openReader: (planned) => {
        const read = openReader(planned);
        return (update) => {
          const blocks = read(update)[Symbol.asyncIterator]();
          return {
            [Symbol.asyncIterator]: () => ({ next: () => this.count(1, () => blocks.next()) }),
          };
        };
      },
    };
  }

  private async count<T>(delta: number, work: () => Promise<T>): Promise<T> {
    this.busy += delta;
    try {
      return await work();
    } finally {
      this.busy -= delta;
    }
  }
}

/** Waits until each of these processes has ended, or waits for its calls. */
export async function settle(processes: readonly CommandProcess[]): Promise<void> {
  do await setImmediate();
  while (processes.some(({ isWorking }) => isWorking));
}

export class CommandProcess implements ApplierOptions {
  readonly client: StandbyClient;
  readonly source: ObservedSource;
  /** The lines that the process has printed for the operator. */
  readonly lines: string[] = [];
  readonly notify = (line: string): void => void this.lines.push(line);
  /** The process gets no replies, and its requests are delayed, before the event with this number. */
  stalledUntil = 0;
  isKilled = false;
  isRunning = false;
  private readonly calls = new Set<PendingCall>();

  constructor(cluster: StandbyClient, repository: BackupRepository) {
    this.source = new ObservedSource(repository, sourceIdentity);
    this.client = {
      topology: () => this.call(0, () => cluster.topology()),
      updateStandby: (request) => this.call(0, () => cluster.updateStandby(request)),
      promoteStandby: (request) => this.call(0, () => cluster.promoteStandby(request)),
      standbyDetails: () => this.call(0, () => cluster.standbyDetails()),
      stepMigration: (request) => this.call(request.shardId, () => cluster.stepMigration(request)),
    };
  }

  /** A running process without a call is working, for example on the verification of a backup. */
  get isWorking(): boolean {
    return this.source.busy > 0 || (this.isRunning && this.calls.size === 0);
  }

  /** Starts the command, which must handle its own errors. */
  start(run: () => Promise<unknown>): void {
    this.isRunning = true;
    void run().finally(() => (this.isRunning = false));
  }

  /** A process has at most one call for each group, so this order is the same in every run. */
  listCalls(): readonly PendingCall[] {
    return [...this.calls].sort((a, b) => a.group - b.group);
  }

  kill(): void {
    this.isKilled = true;
    for (const call of this.calls) call.fail();
  }

  private call<T>(group: number, send: () => Promise<T>): Promise<T> {
    return new Promise((resolve, reject) => {
      const call: PendingCall = {
        group,
        execute: async () => {
          const reply = await send();
          return () => {
            this.calls.delete(call);
            resolve(reply);
          };
        },
        fail: () => {
          this.calls.delete(call);
          reject(new LostCall());
        },
      };
      this.calls.add(call);
      if (this.isKilled) call.fail();
    });
  }
}
