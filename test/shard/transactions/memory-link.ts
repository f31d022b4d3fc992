/** A `TransactionLink` within one process, whose calls a test can hold, drop or repeat. */
import type { GroupId } from '../../../raft/index.js';
import { KvError } from '../../../src/runtime/errors.js';
import type { TransactionCalls, TransactionLink } from '../../../src/shard/transactions/calls.js';
import { noPins, type KnownPins } from '../../../src/slots/covering-keys.js';

export type CallName = keyof TransactionCalls;

/** A call on its way to a shard. */
export interface HeldCall {
  readonly name: CallName;
  readonly shard: GroupId;
  readonly request: unknown;
  /** Executes the call at the shard's current leader, without telling the caller. May be repeated. */
  execute(): Promise<unknown>;
  /** Executes the call, unless that has happened, and passes the first reply to the caller. */
  deliver(): void;
  /** Fails the call as a broken connection would. It can still be executed later. */
  drop(): void;
}

/** Holds the calls that match it. */
export class Trap {
  readonly calls: HeldCall[] = [];
  readonly matches: (call: HeldCall) => boolean;
  isActive = true;

  constructor(matches: (call: HeldCall) => boolean) {
    this.matches = matches;
  }

  get first(): HeldCall {
    const [call] = this.calls;
    if (call === undefined) throw new Error('no call has been held');
    return call;
  }

  /** Lets later calls pass. The held calls stay held. */
  stop(): void {
    this.isActive = false;
  }

  /** Lets later calls pass, and delivers the held ones. */
  release(): void {
    this.stop();
    for (const call of this.calls) call.deliver();
  }
}

export class MemoryLink implements TransactionLink {
  readonly locate: TransactionLink['locate'];
  pins = noPins;
  /** All calls so far, such as `prepare 2`. */
  readonly history: string[] = [];
  /** Handles the calls that no trap holds. */
  transmit = (call: HeldCall): void => {
    call.deliver();
  };
  private readonly traps: Trap[] = [];
  private readonly findLeader: (shard: GroupId) => TransactionCalls;

  /** `findLeader` throws KvError if the shard has none. */
  constructor(locate: TransactionLink['locate'], findLeader: MemoryLink['findLeader']) {
    this.locate = locate;
    this.findLeader = findLeader;
  }

  /** Holds all further calls of this name, or of any name, to one shard or to all. */
  hold(name: CallName | 'any', shard?: number): Trap {
    const trap = new Trap(
      (call) => (name === 'any' || call.name === name) && (shard ?? call.shard) === call.shard,
    );
    this.traps.push(trap);
    return trap;
  }

  listPins(): KnownPins {
    return this.pins;
  }

  leaderOf(shard: GroupId): TransactionCalls {
    return {
      reserve: (request) => this.send(shard, 'reserve', request, (to) => to.reserve(request)),
      read: (request) => this.send(shard, 'read', request, (to) => to.read(request)),
      prepare: (request) => this.send(shard, 'prepare', request, (to) => to.prepare(request)),
      stage: (request) => this.send(shard, 'stage', request, (to) => to.stage(request)),
      probe: (request) => this.send(shard, 'probe', request, (to) => to.probe(request)),
      finish: (request) => this.send(shard, 'finish', request, (to) => to.finish(request)),
      status: (request) => this.send(shard, 'status', request, (to) => to.status(request)),
      check: (request) => this.send(shard, 'check', request, (to) => to.check(request)),
      awaitChange: (request) =>
        this.send(shard, 'awaitChange', request, (to) => to.awaitChange(request)),
    };
  }

  nearestOf(shard: GroupId): TransactionCalls {
    return this.leaderOf(shard);
  }

  /** This link belongs to no node, and so has no local replicas. */
  openView(): Promise<undefined> {
    return Promise.resolve(undefined);
  }

  private send<T>(
    shard: GroupId,
    name: CallName,
    request: unknown,
    invoke: (leader: TransactionCalls) => Promise<T>,
  ): Promise<T> {
    this.history.push(`${name} ${shard}`);
    return new Promise((resolve, reject) => {
      let firstReply: Promise<T> | undefined;
      const execute = (): Promise<T> => {
        const reply = Promise.resolve().then(() => invoke(this.findLeader(shard)));
        // The test decides whether anybody sees a failure.
        reply.catch(() => undefined);
        firstReply ??= reply;
        return reply;
      };
      const deliver = (): void => {
        (firstReply ?? execute()).then(resolve, reject);
      };
      const drop = (): void => {
        reject(
          new KvError('the call was lost', { code: 'KV_UNKNOWN_OUTCOME', outcome: 'unknown' }),
        );
      };
      const call = { name, shard, request, execute, deliver, drop };
      const trap = this.traps.find((each) => each.isActive && each.matches(call));
      if (trap === undefined) this.transmit(call);
      else trap.calls.push(call);
    });
  }
}
