/** A shard on a fake Raft group with a manual clock. */
import type { KvError } from '../../../src/runtime/errors.js';
import type { Log } from '../../../src/observe/log.js';
import type { Write } from '../../../src/shard/apply/command.js';
import { Call } from '../../../src/shard/base/call.js';
import {
  Shard,
  type ReadLevel,
  type ReadResult,
  type ScanPage,
  type ScanPageRequest,
  type AppliedWrites,
} from '../../../src/shard/shard.js';
import type { TransactionLink } from '../../../src/shard/transactions/calls.js';
import { noLink } from '../../../src/shard/transactions/shard-transactions.js';
import { ClusterFeatures, supportedClusterLevel } from '../../../src/config/level.js';
import { ManualClock } from '../../support/manual-clock.js';
import { bytes, text } from './command-texts.js';
import { FakeGroup } from './fake-group.js';
import { Replica } from './replica.js';
import { lingerMsMax } from '../../../src/shard/writes/linger-policy.js';

export interface Answer<T> {
  readonly error: KvError | undefined;
  readonly result: T | undefined;
}

/** A request that records its replies. */
export class RecordedCall<T> extends Call {
  answers: Answer<T>[] = [];

  readonly done = (error: KvError | undefined, result: T | undefined): void => {
    this.answers.push({ error, result });
  };

  /** The only answer. Throws unless there is exactly one. */
  get answer(): Answer<T> {
    const [first, ...others] = this.answers;
    if (first === undefined || others.length > 0)
      throw new Error(`${this.answers.length} answers instead of one`);
    return first;
  }

  get error(): KvError {
    const { error } = this.answer;
    if (error === undefined) throw new Error('answered without an error');
    return error;
  }

  get result(): T {
    const { error, result } = this.answer;
    if (result === undefined) throw error ?? new Error('answered with nothing');
    return result;
  }
}

export const linearizable: ReadLevel = { kind: 'linearizable' };

export class ServedShard {
  readonly clock: ManualClock;
  readonly replica: Replica;
  readonly group: FakeGroup;
  readonly shard: Shard;
  /** Locates all keys in this shard. Other shards cannot be reached, so their locks stay. */
  readonly link: TransactionLink = {
    locate: (key) => ({ slot: this.replica.machine.findSlot(key), shard: this.group.id }),
    listPins: () => noLink.listPins(),
    leaderOf: (id) => (id === this.group.id ? this.shard.transactions : noLink.leaderOf(id)),
    nearestOf: () => this.shard.transactions,
    openView: () => this.shard.transactions.openView(),
  };
  level = supportedClusterLevel;
  readonly fatal: Error[] = [];
  readonly logged: string[] = [];
  /** The fields of each line in `logged`. */
  readonly loggedFields: Parameters<Log>[1][] = [];
  readonly log: Log = (_level, fields, message) => {
    this.logged.push(message);
    this.loggedFields.push(fields);
  };

  constructor(replica = Replica.fresh(), clock = new ManualClock()) {
    this.replica = replica;
    this.clock = clock;
    this.group = new FakeGroup(replica, clock);
    this.shard = new Shard({
      group: this.group,
      machine: replica.machine,
      clock,
      log: this.log,
      onFatal: (error) => this.fatal.push(error),
      initialSlots: () => undefined,
      features: new ClusterFeatures(() => this.level),
      link: this.link,
      isDiskFull: () => false,
      getSlotsMax: () => Infinity,
    });
  }

  /** Creates a shard whose replica is the leader. */
  static leading(): ServedShard {
    const served = new ServedShard();
    served.group.lead();
    return served;
  }

  write(...writes: readonly Write[]): RecordedCall<AppliedWrites> {
    const call = new RecordedCall<AppliedWrites>();
    this.shard.write(writes, call, call.done);
    return call;
  }

  async written(...writes: readonly Write[]): Promise<AppliedWrites> {
    const call = this.write(...writes);
    await this.settle();
    // After a large batch, the shard delays a write briefly to batch it with others.
    if (call.answers.length === 0) await this.pass(lingerMsMax);
    return call.result;
  }

  read(keys: readonly string[], level: ReadLevel = linearizable): RecordedCall<ReadResult> {
    const call = new RecordedCall<ReadResult>();
    this.shard.read(keys.map(bytes), level, call, call.done);
    return call;
  }

  /** Reads values as text. A missing key yields undefined. */
  async values(keys: readonly string[], level?: ReadLevel): Promise<(string | undefined)[]> {
    const call = this.read(keys, level);
    await this.settle();
    return call.result.values.map((kv) => (kv === undefined ? undefined : text(kv.value)));
  }

  scan(
    request: Partial<ScanPageRequest> = {},
    call = new RecordedCall<ScanPage>(),
  ): RecordedCall<ScanPage> {
    const page: ScanPageRequest = {
      prefix: bytes(''),
      slot: undefined,
      cursor: undefined,
      afterKey: undefined,
      bytesMax: 1 << 20,
      lengthMax: 1000,
      keysOnly: false,
      level: linearizable,
      ...request,
    };
    this.shard.scan(page, call, call.done);
    return call;
  }

  async page(request: Partial<ScanPageRequest> = {}): Promise<ScanPage> {
    const call = this.scan(request);
    await this.until('a page', () => call.answers.length > 0);
    return call.result;
  }

  /** Advances the clock, and waits for the work that timers have started. */
  async pass(ms: number): Promise<void> {
    this.clock.jump(ms);
    await this.settle();
  }

  async settle(): Promise<void> {
    await this.clock.settle();
    const [failure] = this.fatal;
    if (failure !== undefined) throw failure;
  }

  async until(what: string, holds: () => boolean): Promise<void> {
    for (let turn = 0; !holds(); turn++) {
      if (turn > 5000) throw new Error(`${what} did not come`);
      await new Promise((resolve) => setImmediate(resolve));
      const [failure] = this.fatal;
      if (failure !== undefined) throw failure;
    }
  }
}
