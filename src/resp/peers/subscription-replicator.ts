/**
 * Replicates each node's subscriber counts to all other nodes, so that PUBLISH and PUBSUB can count
 * the whole cluster without asking anyone.
 *
 * Invariant: once the plain port has confirmed a subscription, every responsive node counts it.
 * The confirmation waits until the nodes have the change, and a node that has just started
 * waits for their copies before it counts. Neither waits for a read replica.
 *
 * A node without subscribers declares itself idle, and the others then skip it. So it takes a subscriber
 * only once they know that it is no longer idle, and have told it of their earlier messages. Those
 * therefore neither reach nor disconnect a subscriber that came after them.
 *
 * Once a second, a node checks on each node whose subscribers it counts, whose copy it lacks, or that
 * is unresponsive, and on all while it has subscribers itself. A failed check drops that node's counts.
 * Without subscribers, nothing is sent.
 */
import type {
  CheckSubscriberCountsReply,
  CheckSubscriberCountsRequest,
  SendSubscriberCountsReply,
  SendSubscriberCountsRequest,
  SilentSender,
} from '../../../proto/messages.js';
import { pollUntil } from '../../runtime/retry.js';
import { PeriodicTask } from '../../runtime/tasks.js';
import { sleep, withTimeout } from '../../runtime/waits.js';
import { rpc } from '../../wire/rpc.js';
import type { PubSubBroker } from '../pubsub/broker.js';
import { silenceCheckIntervalMs, silentChecksMax } from '../pubsub/relay-watchdog.js';
import { relayTimeoutMs } from '../pubsub/relay.js';
import { peerTimeoutMs, type PeerCalls } from './peer-calls.js';
import { SubscriptionSender } from './subscription-sender.js';

export const checkIntervalMs = 1000;
/** This node answers another node's call within this time, even if its work is unfinished, so that the call does not time out. */
const answerWaitMsMax = peerTimeoutMs / 2;

/** A node becomes idle after this many checks without a subscriber, so that brief subscriptions stay fast. */
export const idleAfterChecks = 10;
/** A node's last message is this much older than the notice of its silence, with a wide margin. */
const lossBeforeNoticeMs = (silentChecksMax * silenceCheckIntervalMs) / 2;

/**
 * A removed node is probed this many times, once a second. That is long enough for a relay RPC that it sent
 * during a partition to time out, and for the node to report the lost messages.
 */
const checksAfterRemoval = relayTimeoutMs / checkIntervalMs + 2;
/**
 * After a failed probe, a removed node's loss is reported this late, so that its lease has ended and no
 * message follows (relay-lease.ts). Meanwhile it can announce a graceful shutdown: such a node first closes
 * its port and drains its clients for up to 2 s, so until then it looks as if it had crashed.
 */
const removedSilenceMs = silentChecksMax * silenceCheckIntervalMs;

/**
 * Nodes gossip for this long that a removed node has stopped answering, for those that have started since the
 * removal. A node that has run for longer has probed the removed node itself, and ignores that gossip.
 */
const removalGossipMs = 30_000;

interface Peer {
  readonly sender: SubscriptionSender;
  isChecking: boolean;
  hasFailedCheck?: boolean;
  /** Kept so that the node can still be probed after its removal, when the topology no longer lists it. */
  address?: string | undefined;
}

export class SubscriptionReplicator {
  private readonly calls: PeerCalls;
  private readonly broker: PubSubBroker;
  private readonly peers = new Map<number, Peer>();
  /** The first check of each voting node, while it is in flight. */
  private readonly firstChecks = new Set<Promise<void>>();
  private readonly checks: PeriodicTask;
  /** This counts the seconds without a subscriber on this node. It starts at the limit, so a new node is idle. */
  private checksWithoutSubscriber = idleAfterChecks;
  /** This promise is defined while the other nodes are told that this one is no longer idle. */
  private announcement: Promise<unknown> | undefined;
  private wasMember = false;
  private startedAtMs = 0;
  /** The number of consecutive seconds in which this node has had subscribers, but has reached no quorum. */
  private isolatedChecks = 0;

  constructor(calls: PeerCalls, broker: PubSubBroker) {
    this.calls = calls;
    this.broker = broker;
    broker.prepareSubscription = () => this.endIdleness();
    this.checks = new PeriodicTask(calls.options.clock, checkIntervalMs, () => {
      this.updatePeers();
      this.countIdleCheck();
      this.countIsolatedCheck();
      for (const [node, peer] of this.peers)
        if (this.needsCheck(node, peer)) void this.check(node, peer);
    });
  }

  start(): void {
    this.startedAtMs = this.calls.options.clock.monotonicMs();
    this.broker.onCountChanged = (kind, name) => {
      for (const { sender } of this.peers.values()) sender.sendChange(kind, name);
    };
    this.checks.start();
    this.updatePeers();
  }

  close(): void {
    this.checks.stop();
    for (const { sender } of this.peers.values()) sender.stop();
    this.peers.clear();
  }

  /** Called after each topology change, which may add or remove nodes. */
  updatePeers(): void {
    if (!this.checks.isStarted) return;
    const nodes = new Set(this.calls.listPeers());
    this.broker.remote.retainNodes(nodes);
    for (const [node, { sender, address }] of this.peers) {
      if (nodes.has(node)) continue;
      sender.stop();
      this.peers.delete(node);
      void this.watchRemovedNode(node, address);
    }
    for (const node of nodes) if (!this.peers.has(node)) this.addPeer(node);
    for (const [node, peer] of this.peers) peer.address = this.calls.options.findAddress(node);
    this.broker.relay.updateStreams();
    const { node: ownNode, listNodes } = this.calls.options;
    if (listNodes().includes(ownNode)) this.wasMember = true;
    // The other nodes relay nothing to a removed one.
    else if (this.wasMember) this.broker.reportLoss(0);
  }

  /** Resolves when the responsive voters have this node's current counts. Returns undefined if they already do. */
  waitUntilReplicated(): Promise<unknown> | undefined {
    const waits = [...this.peers].flatMap(([node, { sender }]) =>
      this.calls.isResponsive(node) && !this.calls.options.isReader(node)
        ? (sender.waitUntilSent() ?? [])
        : [],
    );
    return waits.length === 0 ? undefined : Promise.all(waits);
  }

  /** Resolves when the first check of every voting node has ended. Returns undefined if none is in flight. */
  waitForCopies(): Promise<unknown> | undefined {
    return this.firstChecks.size === 0 ? undefined : Promise.all(this.firstChecks);
  }

  /** Serves a batch of another node's counts. */
  async receiveCounts(batch: SendSubscriberCountsRequest): Promise<SendSubscriberCountsReply> {
    const { remote, relay, senders } = this.broker;
    if (batch.sequence === 0) senders.forget(batch.nodeId);
    const wasIdle = remote.isIdle(batch.nodeId);
    const reply = remote.receive(batch);
    if (remote.isIdle(batch.nodeId)) return reply;
    const waits = [
      wasIdle ? relay.waitUntilDelivered() : undefined,
      relay.reportGap(batch.nodeId),
    ].filter((wait) => wait !== undefined);
    // The first wait covers all nodes, so there is a limit in case one of them hangs.
    if (waits.length > 0)
      await withTimeout(this.calls.options.clock, answerWaitMsMax, Promise.all(waits), () => []);
    return reply;
  }

  /** Serves another node's check, by sending it a copy if it lacks the current one. */
  async answerCheck({
    nodeId,
    heldStream,
  }: CheckSubscriberCountsRequest): Promise<CheckSubscriberCountsReply> {
    const { clock } = this.calls.options;
    const sender = this.peers.get(nodeId)?.sender;
    if (sender?.serves(heldStream) === false) sender.sendCopy();
    // The second wait covers the subscriptions that were confirmed while the node was still unresponsive.
    const sent = sender?.waitUntilSent()?.then(() => sender.waitUntilSent());
    if (sent !== undefined) await withTimeout(clock, answerWaitMsMax, sent, () => undefined);
    const silentSenders = this.broker.senders
      .listSilent(clock.monotonicMs())
      .filter((each) => this.peers.has(each.nodeId) || each.noticedAgoMs < removalGossipMs);
    return { silentSenders };
  }

  private get isIdle(): boolean {
    return this.checksWithoutSubscriber >= idleAfterChecks;
  }

  /** Returns a promise for when this node may take a subscriber, or undefined if it may do so now. */
  private endIdleness(): Promise<unknown> | undefined {
    const wasIdle = this.isIdle;
    this.checksWithoutSubscriber = 0;
    if (!wasIdle) return this.announcement;
    for (const { sender } of this.peers.values()) sender.sendIdleFlag();
    this.announcement = this.waitUntilReplicated()?.then(() => (this.announcement = undefined));
    return this.announcement;
  }

  private countIdleCheck(): void {
    if (this.broker.hasSubscribers || this.announcement !== undefined)
      this.checksWithoutSubscriber = 0;
    else if (++this.checksWithoutSubscriber === idleAfterChecks)
      for (const { sender } of this.peers.values()) sender.sendIdleFlag();
  }

  /** Disconnects the subscribers after 10 s without a quorum. If this node was removed, they would miss all messages unnoticed. */
  private countIsolatedCheck(): void {
    const { broker, peers } = this;
    const answers = (node: number): boolean => peers.get(node)?.hasFailedCheck === false;
    if (!broker.hasSubscribers || broker.relay.reachesQuorum(answers)) this.isolatedChecks = 0;
    else if (++this.isolatedChecks % silentChecksMax === 0) broker.reportLoss(0);
  }

  private addPeer(node: number): void {
    const sender = new SubscriptionSender(node, this.calls, this.broker, () => this.isIdle);
    const peer = { sender, isChecking: false };
    this.peers.set(node, peer);
    sender.sendCopy();
    const check = this.check(node, peer).finally(() => this.firstChecks.delete(check));
    if (!this.calls.options.isReader(node)) this.firstChecks.add(check);
  }

  private needsCheck(node: number, { sender, isChecking }: Peer): boolean {
    if (isChecking) return false;
    if (this.broker.hasSubscribers) return true;
    return (
      sender.isStopped || !this.calls.isResponsive(node) || !this.broker.remote.isKnownEmpty(node)
    );
  }

  private async check(node: number, peer: Peer): Promise<void> {
    const { calls, broker } = this;
    peer.isChecking = true;
    const heldStream = broker.remote.findHeldStream(node);
    const request = { nodeId: calls.options.node, heldStream };
    const reply = await calls.probe(node, rpc.checkSubscriberCounts, request);
    peer.isChecking = false;
    peer.hasFailedCheck = reply === undefined;
    if (this.peers.get(node) !== peer) return;
    // A copy that has arrived meanwhile may be from a restarted node, which this failure does not concern.
    if (reply === undefined && broker.remote.findHeldStream(node) === heldStream)
      broker.remote.dropCounts(node);
    if (reply !== undefined && peer.sender.isStopped) peer.sender.sendCopy();
    for (const silent of reply?.silentSenders ?? []) this.learnOfSilence(silent);
  }

  /**
   * A removed node may have published while it was cut off. It reports that only if it stays reachable for
   * a while, or stops in order. An earlier stop proves nothing, because the node may have restarted since.
   */
  private async watchRemovedNode(node: number, address: string | undefined): Promise<void> {
    const { calls, broker } = this;
    const { clock } = calls.options;
    // Without this node's id, the check asks for no copy of the counts.
    const request = { nodeId: 0, heldStream: 0 };
    const isWatching = (): boolean => this.checks.isStarted && !broker.senders.hasStopped(node);
    broker.senders.forget(node);
    let answers = calls.isResponsive(node);
    for (let count = 0; count < checksAfterRemoval && answers && isWatching(); count++) {
      answers =
        (await calls.probe(node, rpc.checkSubscriberCounts, request, address)) !== undefined;
      if (answers) await sleep(clock, checkIntervalMs);
    }
    if (!answers) {
      const wait = { intervalMs: checkIntervalMs, timeoutMs: removedSilenceMs };
      await pollUntil(clock, wait, () => !isWatching());
    }
    calls.forget(node);
    if (answers || !isWatching()) return;
    broker.reportLoss(0);
    // The nodes that have started since the removal learn of the silence through gossip.
    broker.senders.markSilent(node, clock.monotonicMs());
  }

  /** A member that still answers this node reports its gaps itself. */
  private learnOfSilence({ nodeId, noticedAgoMs }: SilentSender): void {
    const { calls, broker } = this;
    const noticedAtMs = calls.options.clock.monotonicMs() - noticedAgoMs;
    const isRelevant = calls.options.listNodes().includes(nodeId)
      ? !calls.isResponsive(nodeId)
      : noticedAtMs < this.startedAtMs + removalGossipMs;
    if (!isRelevant || broker.senders.hasStopped(nodeId)) return;
    if (broker.senders.markSilent(nodeId, noticedAtMs))
      broker.reportLoss(noticedAgoMs + lossBeforeNoticeMs);
  }
}
