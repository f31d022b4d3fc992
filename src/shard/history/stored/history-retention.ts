/** Opens the watch histories on a node's disk, and keeps them within the rules of `--watch-retain`. */
import { startsWith } from '../../../runtime/bytes.js';
import {
  ChainRetention,
  resumeAboveReserves,
  type RetentionMessages,
  type RetentionOptions,
} from './chain-retention.js';
import { ReadTurns } from './read-turns.js';
import { StoredHistory } from './stored-history.js';

const messages: RetentionMessages = {
  damage:
    'a record of the watch history is damaged or missing: watches that need it use another replica, or are reset; check the disk',
  suspension:
    'the disk is running low, so this node deletes the watch history of a prefix and keeps none of it for now: free space, or lower the sizes in --watch-retain',
  resumption: 'this node keeps a watch history on disk again',
};

interface HistoryRetentionOptions extends RetentionOptions {
  /** One read may use this much memory for a record and a copy of its events. */
  readonly readBytesMax: number;
}

export class HistoryRetention extends ChainRetention<StoredHistory> {
  private readonly readTurns: ReadTurns;
  private readonly entryBytesMax: number;

  constructor(options: HistoryRetentionOptions) {
    super(options, messages);
    this.readTurns = new ReadTurns(options.clock);
    this.entryBytesMax = options.readBytesMax / 2;
  }

  get hasRules(): boolean {
    return this.options.rules.length > 0;
  }

  /** True while any replica expects events from other replicas. */
  get isBackfilling(): boolean {
    return [...this.stores].some(({ isBackfilling }) => isBackfilling);
  }

  /**
   * Returns whether `key` starts with the prefix of a rule, even if this node has suspended that
   * rule.
   */
  hasRuleFor(key: Uint8Array): boolean {
    const { rules, isSupported } = this.options;
    return isSupported() && rules.some(({ prefix }) => startsWith(key, prefix));
  }

  /** Creates the stored history of the replica whose engine keys begin with `replica`. */
  openHistory(group: number, replica: Uint8Array, generation: number): StoredHistory {
    const { entryBytesMax, readTurns } = this;
    // Copies stop well before a suspension, which would delete them only to have them copied again.
    const hasRoomForCopies = (): boolean => this.countFreeReserves() >= resumeAboveReserves;
    if (this.hasRules) this.checks.start();
    return this.openStore(
      group,
      generation,
      (host) => new StoredHistory({ ...host, entryBytesMax, readTurns, hasRoomForCopies }, replica),
    );
  }
}
