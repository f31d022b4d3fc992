/** The engine and the history retention of one node of a `FakeCluster`. */
import { MiB } from '../../src/runtime/bytes.js';
import { parseRetentionRules } from '../../src/config/watch-retain.js';
import type { Clock } from '../../src/runtime/clock.js';
import { HistoryRetention } from '../../src/shard/history/stored/history-retention.js';
import { MemoryEngine, type Pair } from '../../storage/index.js';
import { readSnapshotPairs } from '../support/engine-pairs.js';

export class FakeDisk {
  engine = new MemoryEngine();
  retention: HistoryRetention;
  freeBytes = 1000 * MiB;
  readonly reserveBytes = 100 * MiB;
  /** False stands for a node that does not know yet that its cluster is at the serving level. */
  isSupported = true;
  readBytesMax = 2 * MiB;
  readonly warnings: string[] = [];
  private readonly clock: Clock;

  constructor(clock: Clock, rules: string) {
    this.clock = clock;
    this.retention = this.createRetention(rules);
  }

  /** Cuts the power, which loses the last `lostWrites` writes, and starts again with these rules. */
  reboot(rules: string, lostWrites: number): void {
    this.engine = this.engine.crash(Math.max(0, this.engine.unsyncedLength - lostWrites));
    this.retention = this.createRetention(rules);
  }

  /** Lists the engine's pairs whose keys, after the replica and the slot, begin with `name`. */
  listPairs(name: string): readonly Pair[] {
    const range = { start: Buffer.of(0), end: Buffer.of(0xff) };
    const view = this.engine.openSnapshot(range);
    const pairs = readSnapshotPairs(view, range);
    view.close();
    return pairs.filter(({ key }) => Buffer.from(key).toString('latin1', 10).startsWith(name));
  }

  private createRetention(rules: string): HistoryRetention {
    return new HistoryRetention({
      rules: parseRetentionRules(rules),
      engine: this.engine,
      clock: this.clock,
      disk: this,
      readBytesMax: this.readBytesMax,
      isSupported: () => this.isSupported,
      log: (severity, _fields, message) => {
        if (severity === 'warn') this.warnings.push(message);
      },
      onFatal: (error) => {
        throw error;
      },
    });
  }
}
