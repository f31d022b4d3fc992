/**
 * Drives one member of one group: takes what the core wants done and does it in the right order.
 *
 * What may be sent at once is sent at once; the persist batch goes to the Raft log in parallel, and
 * what promises something about this disk leaves only after it (thesis §10.2.1). Committed entries
 * go to the state machine, one batch at a time.
 */
import {
  EntryKind,
  noReplica,
  RawNode,
  type Entry,
  type EntryId,
  type Fetch,
  type Generation,
  type GroupId,
  type LogIndex,
  type MembershipAt,
  type MembershipChange,
  type Message,
  type NodeId,
  type RaftOptions,
  type RaftStatus,
  type Ready,
  type ReplicaId,
  type RestoredState,
  type SnapshotMeta,
  type Term,
} from '../../raft/index.js';
import { copyIfShared } from '../bytes.js';
import type { GroupMessage, IncomingSnapshot } from '../transport/transport.js';
import { Applier } from './applier.js';
import { CatchUps } from './catch-ups.js';
import type { DriverDependencies, GroupContext } from './group-context.js';
import type { Group, GroupFigures, HashAt, ProposeOutcome, ReplicaHash } from './group.js';
import { Hold } from './write-barrier.js';
import { Pace } from './group-ticker.js';
import { Places } from './replica-nodes.js';
import { Proposals, reasonOf } from './proposals.js';
import { Reads, type ReadDone } from './reads.js';
import { DiskOutdated } from './recover.js';
import { Snapshots } from './snapshots.js';
import { StateHashes } from './state-hashes.js';
import type { ResultRoom, StateMachine } from './state-machine.js';
import { ProposalThrottle } from './write-throttle.js';

export interface DriverOptions<R> {
  readonly id: GroupId;
  readonly replica: ReplicaId;
  readonly prefix: Uint8Array;
  readonly machine: StateMachine<R>;
  readonly raft: RaftOptions;
  readonly state: RestoredState;
  /** It is the one of the group's first members that is to lead first, so that no member waits for a timeout. */
  readonly campaignsAtBirth: boolean;
  readonly dependencies: DriverDependencies;
}

export class Driver<R> implements Group<R>, GroupContext<R> {
  readonly id: GroupId;
  readonly replica: ReplicaId;
  readonly node: RawNode;
  readonly prefix: Uint8Array;
  readonly machine: StateMachine<R>;
  readonly dependencies: DriverDependencies;
  caughtUpAtMs = Number.NEGATIVE_INFINITY;
  private readonly raft: RaftOptions;
  private readonly proposals = new Proposals<R>();
  private readonly reads: Reads;
  private readonly applier: Applier<R>;
  private readonly pace: Pace;
  private readonly snapshots: Snapshots<R>;
  private readonly hashes: StateHashes<R>;
  readonly places: Places;
  readonly catchUps: CatchUps = new CatchUps(this);
  private readonly throttle: ProposalThrottle;
  private leading = false;
  private held: Hold | undefined;
  closed = false;
  private outdatedBy: Generation = 0;
  private readonly lastOfTurn: (() => void)[] = [];
  private readonly counts = {
    proposals: 0,
    proposalsRefused: 0,
    persistBatches: 0,
  };

  constructor(options: DriverOptions<R>) {
    const { dependencies } = options;
    this.id = options.id;
    this.replica = options.replica;
    this.prefix = options.prefix;
    this.machine = options.machine;
    this.raft = options.raft;
    this.dependencies = dependencies;
    this.node = new RawNode(options.raft, options.state);
    this.pace = new Pace({ ...options, node: this.node });
    this.places = new Places(this.node);
    this.throttle = new ProposalThrottle(dependencies, options.raft.uncommittedBytesMax);
    this.snapshots = new Snapshots(this);
    this.hashes = new StateHashes(this);
    this.applier = new Applier(this, options.state.appliedIndex, this.hashes);
    this.reads = new Reads({
      node: this.node,
      contextPrefix: dependencies.readContexts,
      queueLengthMax: dependencies.limits.readsMax,
      patienceTicks: options.raft.electionTicks * 4,
      now: () => ({ tick: this.pace.ticks, monotonicMs: dependencies.clock.monotonicMs() }),
      accountTime: () => {
        this.pace.account();
      },
      onFresh: (sinceMs) => {
        this.caughtUpAtMs = Math.max(this.caughtUpAtMs, sinceMs);
      },
    });
  }

  // ---- what the floors above ask

  get isLeader(): boolean {
    return this.node.isLeader;
  }

  get generation(): Generation {
    return this.node.generation;
  }

  get term(): Term {
    return this.node.term;
  }

  get leaderNode(): NodeId | undefined {
    const { leader } = this.node;
    return leader === noReplica ? undefined : this.places.of(leader);
  }

  get appliedIndex(): LogIndex {
    return this.applier.appliedIndex;
  }

  get membership(): MembershipAt {
    return this.node.membership;
  }

  get isRestoring(): boolean {
    return this.node.restoring || this.node.outdatedBy > 0;
  }

  propose(
    payload: Uint8Array,
    done: (outcome: ProposeOutcome<R>) => void,
    room?: ResultRoom,
  ): void {
    const refuse = (reason: Extract<ProposeOutcome<R>, { kind: 'notApplied' }>['reason']): void => {
      this.counts.proposalsRefused++;
      queueMicrotask(() => {
        done({ kind: 'notApplied', reason });
      });
    };
    // The throttle's queue has the older commands, and hands them on to the hold of a backup.
    const pause = this.throttle.hold ?? this.held;
    if (this.closed) {
      refuse('closed');
    } else if (this.commandsWaiting >= this.dependencies.limits.proposalsMax) {
      refuse('overloaded');
    } else if (pause !== undefined) {
      const propose = (): void => {
        this.propose(payload, done, room);
      };
      if (!pause.defer(propose, payload.length)) refuse('overloaded');
    } else {
      // The core keeps 16 MiB of entries, counted by their own size.
      const verdict = this.node.propose(copyIfShared(payload));
      if (verdict.kind === 'appended') {
        this.counts.proposals++;
        this.proposals.add(verdict, done, room);
        this.throttle.charge(payload.length);
        this.dependencies.wake();
      } else {
        refuse(reasonOf(verdict));
      }
    }
  }

  hold(): Hold | undefined {
    if (this.closed || !this.leading || !this.isLeader || this.held !== undefined) return undefined;
    const hold = new Hold(this.raft.uncommittedBytesMax, () => {
      this.held = undefined;
    });
    this.held = hold;
    this.applier.whenApplied(this.node.lastIndex, () => {
      hold.allApplied();
    });
    return hold;
  }

  private get commandsWaiting(): number {
    return this.proposals.length + (this.held?.length ?? 0) + (this.throttle.hold?.length ?? 0);
  }

  atEndOfTurn(run: () => void): void {
    if (this.closed) {
      // The driver no longer runs: it refuses proposals.
      queueMicrotask(run);
      return;
    }
    this.lastOfTurn.push(run);
    this.dependencies.wake();
  }

  readIndex({ lease }: { readonly lease: boolean }, done: ReadDone): void {
    if (this.closed || this.isRestoring) {
      const reason = this.closed ? 'closed' : 'restoring';
      queueMicrotask(() => {
        done({ kind: 'notReady', reason });
      });
      return;
    }
    this.reads.add(lease, done);
    this.dependencies.wake();
  }

  changeMembership(
    change: MembershipChange,
    done: (outcome: ProposeOutcome<undefined>) => void,
  ): void {
    const verdict = this.closed ? undefined : this.node.proposeMembership(change);
    if (verdict?.kind === 'appended') {
      this.applier.waitForIndex(verdict, done);
      this.dependencies.wake();
      return;
    }
    const reason = verdict === undefined ? 'closed' : reasonOf(verdict);
    queueMicrotask(() => {
      done({ kind: 'notApplied', reason });
    });
  }

  transferLeadership(to: ReplicaId): boolean {
    const accepted = this.held === undefined && this.node.transferLeadership(to);
    this.dependencies.wake();
    return accepted;
  }

  learnGeneration(generation: Generation): void {
    if (generation <= this.node.generation) return;
    this.node.learnGeneration(generation);
    this.noticeGeneration();
    this.dependencies.wake();
  }

  rouse(): void {
    this.node.wake();
    this.dependencies.wake();
  }

  status(): RaftStatus {
    return this.node.status();
  }

  /** Nodes of all members. */
  memberNodes(): readonly NodeId[] {
    return this.places.nodes();
  }

  figures(): GroupFigures {
    return {
      ...this.counts,
      ...this.snapshots.counts,
      proposalsWaiting: this.commandsWaiting,
      proposalsApplied: this.proposals.outcomes.applied,
      proposalsOverwritten: this.proposals.outcomes.overwritten,
      proposalsUnknown: this.proposals.outcomes.unknown,
      reads: this.reads.taken,
      readsWaiting: this.reads.length,
      readRounds: this.reads.rounds,
      appliedEntries: this.applier.appliedEntries,
    };
  }

  async hash(): Promise<ReplicaHash> {
    // Between two batches the engine holds exactly what appliedIndex says.
    await this.applier.idle();
    return this.hashes.now();
  }

  hashAt(index: LogIndex): HashAt {
    return this.hashes.at(index);
  }

  // ---- what the host brings

  tick(): void {
    this.pace.tick();
    this.proposals.tick(this.pace.ticks);
    this.reads.tick(this.pace.ticks);
    this.pace.watch();
    if (!this.catchUps.isEmpty) {
      this.catchUps.review(this.applier.markedIndex);
      this.applier.compactLog();
    }
    // A quiet group with nothing to do costs no more than these counters.
    const { node, reads, dependencies } = this;
    if (!node.isQuiet || node.hasReady() || reads.length > 0) dependencies.wake();
  }

  /**
   * Quiet, with no request waiting, and looked at since: ticks would do nothing. The host gives it none
   * until it is woken, or a connection comes or goes.
   */
  get sleeps(): boolean {
    return (
      this.closed || (this.pace.restful && this.reads.length === 0 && this.proposals.length === 0)
    );
  }

  /** `from`: the node the message came from; its replica lives there. */
  step(from: NodeId, { message, generation }: Omit<GroupMessage, 'group'>): void {
    this.pace.heard();
    this.places.learn(message.from, from);
    this.node.step(message, generation);
    const { lostAcknowledgedIndex: forgottenIndex } = this.node;
    if (forgottenIndex > 0)
      this.fatal(new DiskOutdated({ group: this.id, replica: this.replica }, forgottenIndex));
    this.noticeGeneration();
    this.dependencies.wake();
  }

  /** A snapshot is offered; taken if the core accepts it, refused otherwise. */
  onSnapshot(incoming: IncomingSnapshot): void {
    if (!this.snapshots.hold(incoming)) return;
    const { generation, from, to, term, snapshot } = incoming.header;
    this.step(incoming.node, {
      generation,
      message: { type: 'snapshot', from, to, term, snapshot },
    });
    this.pump();
    this.snapshots.refuseUnwanted();
  }

  onDisconnected(node: NodeId): void {
    for (const member of this.node.membership.membership.members) {
      if (member.node === node && member.id !== this.replica)
        this.node.reportUnreachable(member.id);
    }
  }

  private endTurn(): void {
    for (const run of this.lastOfTurn.splice(0)) run();
  }

  /** Everything the core wants done now. Called by the host at the end of a turn. */
  pump(): void {
    if (this.closed) return;
    try {
      this.endTurn();
      this.reads.ask();
      while (this.node.hasReady()) this.carryOut(this.node.ready());
      this.noticeLeadership();
      this.reads.applied(this.applier.appliedIndex);
    } catch (error) {
      this.fatal(error);
    }
  }

  close(): void {
    this.closed = true;
    // Its keys may be about to go: a read or scan under way must not take what is left for the whole.
    this.caughtUpAtMs = Number.NEGATIVE_INFINITY;
    this.endTurn();
    this.throttle.hold?.end();
    this.held?.end();
    this.proposals.loseAll('closed');
    this.reads.failAll('closed');
    this.applier.loseWaiters('closed');
    this.hashes.close();
    this.snapshots.close();
  }

  /** Resolves when nothing of this group is under way any more. */
  async idle(): Promise<void> {
    // What failed of it has been reported by `fatal`.
    await Promise.allSettled([this.applier.idle(), this.snapshots.idle()]);
    await this.hashes.idle();
  }

  // ---- carrying out

  private carryOut(ready: Ready): void {
    for (const message of ready.messages) this.send(message);
    this.persist(ready);
    this.applier.apply(ready.committed);
    for (const { context, index } of ready.readStates) this.reads.answered(context, index);
    for (const fetch of ready.fetches) this.fetch(fetch);
    for (const to of ready.snapshotsWanted) this.snapshots.offer(to);
    if (ready.restore !== undefined) this.snapshots.restore(ready.restore);
  }

  private send(message: Message): void {
    const node = this.places.of(message.to);
    if (node === undefined) return;
    const { generation } = this.node;
    this.dependencies.transport.send(node, { group: this.id, generation, message });
  }

  private persist({ hardState, entries, logReset: reset, messagesAfterPersist }: Ready): void {
    if (hardState === undefined && entries.length === 0 && reset === undefined) return;
    if (reset !== undefined || entries.some((entry) => entry.kind === EntryKind.membership)) {
      this.places.follow();
    }
    const lastEntry = entries[entries.length - 1];
    const last: EntryId | undefined = lastEntry ?? reset;
    this.counts.persistBatches++;
    this.dependencies.log.append({ group: this.id, hardState, entries, reset }, () => {
      this.onDurable(messagesAfterPersist, last);
    });
  }

  private onDurable(messages: readonly Message[], last: EntryId | undefined): void {
    if (this.closed) return;
    try {
      for (const message of messages) {
        // Our own vote, now that it is durable (D02).
        if (message.to === this.replica) this.node.step(message, this.node.generation);
        else this.send(message);
      }
      this.node.persisted(last === undefined ? undefined : { term: last.term, index: last.index });
      this.dependencies.wake();
    } catch (error) {
      this.fatal(error);
    }
  }

  private fetch(fetch: Fetch): void {
    const { log } = this.dependencies;
    this.background(
      log
        .read({ group: this.id, from: fetch.from, last: fetch.last, bytesMax: fetch.bytesMax })
        .then((entries) => {
          // Role and log may have changed meanwhile: the core checks whom and what it asked for.
          if (!this.closed) this.node.entriesFetched(fetch, entries);
          this.dependencies.wake();
        }),
    );
  }

  // ---- what snapshots ask

  onInstalling(): void {
    this.reads.failAll('restoring');
    // No stale read may look at the part of a state that is there meanwhile.
    this.caughtUpAtMs = Number.NEGATIVE_INFINITY;
  }

  onInstalled(snapshot: SnapshotMeta): void {
    this.applier.reset(snapshot);
    // Their entries may be inside the snapshot: whether they were applied is unknown.
    this.proposals.loseAll('snapshotInstalled');
  }

  /** Waits until no entry is being applied. */
  applierIdle(): Promise<void> {
    return this.applier.idle();
  }

  // ---- applied

  roomOf(entry: Entry): ResultRoom {
    return this.proposals.roomOf(entry);
  }

  /** Called by the applier after the batch of `entries` was written. */
  onApplied(entries: readonly Entry[], results: readonly R[]): void {
    let next = 0;
    for (const entry of entries) {
      if (entry.kind === EntryKind.command) {
        const result = results[next++];
        if (result !== undefined) this.proposals.applied(entry.term, entry.index, result);
      } else {
        this.proposals.passed(entry.term, entry.index);
      }
    }
    const last = entries[entries.length - 1];
    if (last !== undefined) this.node.applied(last.index);
    this.reads.applied(this.applier.appliedIndex);
    this.dependencies.wake();
  }

  // ---- small stuff

  /** Notes that the group was recovered without this replica, which may then answer no read at all (D07). */
  private noticeGeneration(): void {
    const { generation, outdatedBy } = this.node;
    if (outdatedBy === this.outdatedBy) return;
    this.outdatedBy = outdatedBy;
    this.caughtUpAtMs = Number.NEGATIVE_INFINITY;
    this.dependencies.logLine(
      'warn',
      { group: this.id, replica: this.replica, generation, outdatedBy },
      'the group was recovered without this replica: it no longer takes part',
    );
  }

  private noticeLeadership(): void {
    const leading = this.node.isLeader;
    if (leading === this.leading) return;
    this.leading = leading;
    // What waits can go to the next leader.
    this.throttle.hold?.end();
    this.held?.end();
    if (leading) this.proposals.leading();
    else this.proposals.steppedDown(this.pace.ticks + this.raft.electionTicks * 2);
    const { logLine, readClocks } = this.dependencies;
    logLine(
      'info',
      { group: this.id, term: this.node.term, leading },
      leading ? 'leads' : 'lost leadership',
    );
    this.machine.onLeadership({
      leading,
      readClocks: () => readClocks(this.places.voters()),
      open: (command) => {
        const verdict = this.node.propose(command);
        if (verdict.kind === 'appended') this.node.serveReadsFrom(verdict.index);
        this.dependencies.wake();
      },
    });
  }

  background(work: Promise<void>): void {
    work.catch((error: unknown) => {
      this.fatal(error);
    });
  }

  fatal(error: unknown): void {
    if (this.closed) return;
    this.dependencies.onFatal(error instanceof Error ? error : new Error(String(error)));
  }
}
