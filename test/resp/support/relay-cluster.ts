/** The pub/sub parts of several nodes, over a network and disks whose faults the test chooses. */
import { ClusterFeatures } from '../../../src/config/level.js';
import { silentLog } from '../../../src/observe/log.js';
import { ClientRegistry } from '../../../src/resp/clients/client-registry.js';
import { RedisPeers } from '../../../src/resp/peers/redis-peers.js';
import { PubSubBroker, type Subscriber } from '../../../src/resp/pubsub/broker.js';
import { OpenStreams, type OpenStream } from '../../../src/resp/pubsub/open-streams.js';
import type { Membership } from '../../../src/resp/pubsub/relay-lease.js';
import { RelayReceiver } from '../../../src/resp/pubsub/relay-receiver.js';
import { RelayWatchdog } from '../../../src/resp/pubsub/relay-watchdog.js';
import { PubSubRelay } from '../../../src/resp/pubsub/relay.js';
import { RemoteSubscriptions } from '../../../src/resp/pubsub/remote-subscriptions.js';
import type { SubscriptionKind } from '../../../src/resp/pubsub/subscription-kinds.js';
import { unreachableError, type RpcForwarder } from '../../../src/router/forwarding/forwarder.js';
import { NodeLink } from '../../../src/router/forwarding/node-link.js';
import { MiB } from '../../../src/runtime/bytes.js';
import type { Clock } from '../../../src/runtime/clock.js';
import { sleep } from '../../../src/runtime/waits.js';
import { rpc } from '../../../src/wire/rpc.js';
import { ManualClock } from '../../support/manual-clock.js';

const diskWriteMs = 100;

/** A client that has subscribed to one topic. */
export interface Listener {
  readonly heard: string[];
  isConfirmed: boolean;
  isConnected: boolean;
}

interface Process {
  readonly life: { isOver: boolean };
  readonly broker: PubSubBroker;
  readonly relay: PubSubRelay;
  readonly receiver: RelayReceiver;
  readonly peers: RedisPeers;
  readonly listeners: Listener[];
}

export class RelayCluster {
  readonly clock = new ManualClock();
  readonly members = new Set([1, 2, 3, 4]);
  /** The members according to the nodes that have missed a change. An answer from another node updates them. */
  readonly staleViews = new Map<number, readonly number[]>();
  /** The voters of the Raft groups. */
  groups = [[1, 2, 3]];
  readonly reader = 4;
  level = 9;
  /** The level according to the nodes that disagree. */
  readonly levels = new Map<number, number>();
  hasNotifications = false;
  /** The directions that lose all calls or replies, such as "1>2". A sender waits for its deadline. */
  readonly cuts = new Set<string>();
  /** The payloads that have crossed the network, each after its receiver's id. */
  readonly relayed: string[] = [];
  readonly disks = new Map<number, readonly OpenStream[]>();
  /** How the disks of some nodes answer writes. */
  readonly diskFaults = new Map<number, 'full' | 'hanging'>();
  /** The nodes that are stopping, and have closed their client port. */
  private readonly draining = new Set<number>();
  private readonly processes = new Map<number, Process>();

  isRunning(id: number): boolean {
    return this.processes.has(id);
  }

  get(id: number): Process {
    const process = this.processes.get(id);
    if (process === undefined) throw new Error(`node ${id} is not running`);
    return process;
  }

  start(id: number): void {
    const life = { isOver: false };
    const clock = this.createClock(life);
    const calls = this.createForwarder(id, life);
    const listNodes = (): readonly number[] => this.staleViews.get(id) ?? [...this.members];
    const listPeers = (): number[] => listNodes().filter((other) => other !== id);
    const getMembership = (): Membership => {
      if (listNodes().length === 0) return 'unknown';
      return listNodes().includes(id) ? 'member' : 'removed';
    };
    const isReader = (node: number): boolean => node === this.reader;
    const remote = new RemoteSubscriptions({ bytesMax: MiB, onFull: () => undefined });
    const file = {
      read: () => this.disks.get(id) ?? [],
      write: async (streams: readonly OpenStream[]) => {
        do await sleep(clock, diskWriteMs);
        while (this.diskFaults.get(id) === 'hanging');
        if (this.diskFaults.has(id)) throw new Error('no space left on device');
        this.disks.set(id, streams);
      },
    };
    const shared = { node: id, clock, isReader };
    const relay = new PubSubRelay({
      ...shared,
      calls,
      features: new ClusterFeatures(() => this.levels.get(id) ?? this.level),
      openStreams: new OpenStreams(file, silentLog, listPeers()),
      mayNotify: () => this.hasNotifications && !isReader(id),
      listPeers,
      listGroups: () => this.groups.map((nodes) => nodes.map((node) => ({ node }))),
      getMembership,
      onMapVersion: (version) => void (version > 0 && this.staleViews.delete(id)),
      locateNode: (node) => ({ node, address: String(node) }),
      isIdle: (node) => remote.isIdle(node) && !isReader(id) && getMembership() === 'member',
      queuedBytesMax: MiB,
    });
    const broker = new PubSubBroker((message) => relay.send(message), relay, remote);
    const receiver = new RelayReceiver(broker, new RelayWatchdog(clock, broker));
    const peers = new RedisPeers({
      ...shared,
      limits: { valueBytesMax: MiB },
      link: new NodeLink(calls, clock),
      log: silentLog,
      listNodes,
      findAddress: String,
      broker,
      clients: new ClientRegistry(() => 1),
    });
    this.processes.set(id, { life, broker, relay, receiver, peers, listeners: [] });
    peers.subscriptions.start();
  }

  crash(id: number): void {
    const { life, listeners } = this.get(id);
    life.isOver = true;
    for (const listener of listeners) listener.isConnected = false;
    this.processes.delete(id);
    this.draining.delete(id);
  }

  /** Stops a node in order. It first refuses calls for `drainMs`, as while it waits for its clients to leave. */
  async stop(id: number, drainMs = 0): Promise<void> {
    this.get(id).peers.subscriptions.close();
    if (drainMs > 0) {
      this.draining.add(id);
      await this.advance(drainMs);
    }
    const state = { isClosed: false };
    void this.get(id)
      .relay.close()
      .then(() => (state.isClosed = true));
    while (!state.isClosed) await this.advance(100);
    this.crash(id);
  }

  cut(a: number, b: number): void {
    this.cuts.add(`${a}>${b}`).add(`${b}>${a}`);
  }

  isolate(id: number): void {
    for (const other of this.members) this.cut(id, other);
  }

  /** Keeps a node from learning of later changes of the membership. */
  freezeView(id: number): void {
    if (!this.staleViews.has(id)) this.staleViews.set(id, [...this.members]);
  }

  /** Subscribes as a connection of the cluster port does, which waits for less than one of the plain port. */
  subscribe(
    id: number,
    name = 'c',
    kind: SubscriptionKind = 'channel',
  ): Listener & { leave(): void } {
    const { broker, listeners, life } = this.get(id);
    const [topic, connectedAtMs] = [Buffer.from(name), this.clock.monotonicMs()];
    const leave = (): void => {
      listener.isConnected = false;
      broker.unsubscribe(kind, topic, subscriber);
    };
    const listener = { heard: [] as string[], isConfirmed: false, isConnected: true, leave };
    const subscriber: Subscriber = {
      version: 2,
      defaultDatabase: 0,
      login: { mayRead: () => true },
      pushMessage: (bytes) => listener.heard.push(String(bytes).split('\r\n').at(-2) ?? ''),
      onMessagesLost: (agoMs) => {
        // This clock stands still within a step, so the least age of 1 ms stands for none.
        if (connectedAtMs <= this.clock.monotonicMs() - agoMs + 1) leave();
      },
    };
    listeners.push(listener);
    void Promise.resolve(broker.prepareSubscription()).then(() => {
      if (life.isOver || !listener.isConnected) return;
      broker.subscribe(kind, topic, subscriber);
      listener.isConfirmed = true;
    });
    return listener;
  }

  /** Resolves when PUBLISH would reply, which it never does if the node crashes first. */
  async publish(id: number, text: string): Promise<void> {
    const { broker, relay, life } = this.get(id);
    for (let wait = relay.prepare(); wait; wait = relay.prepare()) await wait;
    broker.publish({ channel: Buffer.from('c'), payload: Buffer.from(text), isSharded: false });
    await relay.waitUntilDelivered();
    if (life.isOver) await new Promise(() => undefined);
  }

  async advance(ms: number, stepMs = 100): Promise<void> {
    await this.clock.settle();
    for (let left = ms; left > 0; left -= stepMs) {
      this.clock.jump(Math.min(left, stepMs));
      await this.clock.settle();
    }
  }

  private createClock(life: Process['life']): Clock {
    const { clock } = this;
    const guard = (run: () => void) => () => (life.isOver ? undefined : run());
    return {
      monotonicMs: () => clock.monotonicMs(),
      wallMs: () => clock.wallMs(),
      after: (ms, run) => clock.after(ms, guard(run)),
      every: (ms, run) => clock.every(ms, guard(run)),
      atEndOfTick: (run) => clock.atEndOfTick(guard(run)),
    };
  }

  private createForwarder(from: number, life: Process['life']): Pick<RpcForwarder, 'forward'> {
    const clock = this.createClock(life);
    const forward: RpcForwarder['forward'] = ({ address, path, request, call }, done) => {
      const to = Number(address);
      const fail = (): void => done(unreachableError(address, 'no answer'), undefined);
      const cancel = clock.after(call.deadlineMs - clock.monotonicMs(), fail);
      const answer: typeof done = (error, reply) => {
        if (life.isOver || this.cuts.has(`${to}>${from}`)) return;
        if (clock.monotonicMs() >= call.deadlineMs) return;
        cancel();
        done(error, reply);
      };
      clock.atEndOfTick(() => {
        const target = this.draining.has(to) ? undefined : this.processes.get(to);
        if (this.cuts.has(`${from}>${to}`)) return;
        if (target === undefined) answer(unreachableError(address, 'refused'), undefined);
        else if (path !== rpc.command.path)
          target.peers.unaryMethods.get(path)?.(request, call, answer);
        else {
          const { relay, commands = [] } = rpc.command.request.decode(request);
          const messages = commands.map(({ words = [] }) => {
            const [, channel = '', payload = ''] = words.map((word) => String(Buffer.from(word)));
            this.relayed.push(`${to}:${payload}`);
            return {
              channel: Buffer.from(channel),
              payload: Buffer.from(payload),
              isSharded: false,
            };
          });
          target.receiver.receive(relay ?? {}, messages);
          const header = { mapVersion: this.staleViews.has(to) ? 0 : 1 };
          answer(undefined, rpc.command.reply.encode({ header }));
        }
      });
    };
    return { forward };
  }
}
