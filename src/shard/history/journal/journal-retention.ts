/**
 * Opens the key journals of a node's replicas, and deletes the records that restore points no longer
 * need or that exceed `backupJournalMib`. Deleting too much is safe: the next restore point detects the
 * gap, and copies the changed slots whole.
 */
import type { RetentionRule } from '../../../config/watch-retain.js';
import { noBytes } from '../../../runtime/bytes.js';
import {
  ChainRetention,
  type RetentionMessages,
  type RetentionOptions,
} from '../stored/chain-retention.js';
import { KeyJournal } from './key-journal.js';

/** A journal reaches back this far before the newest restore point, to allow for clock skew. */
const marginMs = 300_000;

const messages: RetentionMessages = {
  damage:
    'a record of the key journal is damaged or missing, so a restore point copies whole slots: check the disk',
  suspension:
    'the disk is running low, so this node deletes its key journals, and restore points must copy whole slots: free space, or lower the setting backupJournalMib',
  resumption: 'this node keeps key journals for restore points again',
};

export interface JournalPolicy {
  readonly isWanted: boolean;
  /** The journals of all replicas on the node share this size limit. */
  readonly bytesMax: number;
  /** The newest restorable point was taken at this wall-clock time, which is 0 if there is none. */
  readonly newestPointMs: number;
}

export class JournalRetention extends ChainRetention<KeyJournal> {
  /** Until a starting node has learnt the policy, it neither begins nor deletes a journal. */
  private policy: JournalPolicy | undefined;

  constructor(options: Omit<RetentionOptions, 'rules' | 'isSupported'>) {
    const rule = createRule(
      () => this.policy,
      () => options.clock.wallMs(),
    );
    super(
      { ...options, rules: [rule], isSupported: () => this.policy?.isWanted === true },
      messages,
    );
  }

  setPolicy(policy: JournalPolicy): void {
    this.policy = policy;
  }

  /** Creates the journal of the replica whose engine keys begin with `replica`. */
  openJournal(group: number, replica: Uint8Array, generation: number): KeyJournal {
    const onRecording = (): void => {
      if (this.stores.size > 0) this.checks.start();
    };
    // The periodic check resumes recording when disk space returns, but it stops with the node's last replica.
    if (this.takeSample().isDiskLow) this.checks.start();
    return this.openStore(
      group,
      generation,
      (host) => new KeyJournal({ ...host, onRecording }, replica),
    );
  }

  protected override mustDrop(rule: RetentionRule): boolean {
    return this.policy?.isWanted === false || super.mustDrop(rule);
  }
}

/** Returns a retention rule for all keys, whose limits follow the current policy. */
function createRule(
  getPolicy: () => JournalPolicy | undefined,
  wallMs: () => number,
): RetentionRule {
  return {
    name: '',
    prefix: noBytes,
    get bytesMax() {
      return getPolicy()?.bytesMax ?? Infinity;
    },
    get ageMs() {
      return marginMs + Math.max(0, wallMs() - (getPolicy()?.newestPointMs ?? 0));
    },
  };
}
