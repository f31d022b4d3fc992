/**
 * A client of a cluster: promises, automatic batches, retries under the same session within the
 * deadline, errors that say what a failed write may have done and what each endpoint said.
 */
import type {
  ChangeClusterReply,
  DeleteReply,
  DeleteRequest,
  GetReply,
  GetRequest,
  IncrementReply,
  IncrementRequest,
  InitClusterRequest,
  PlanRebalanceReply,
  PlanRebalanceRequest,
  OperationMessage,
  OperationResultMessage,
  PutReply,
  PutRequest,
  ReplicaHashReply,
  ReplicaHashRequest,
  ReplyHeader,
  ScanReply,
  ScanRequest,
  SessionMessage,
  StatusReply,
  StepMigrationReply,
  StepMigrationRequest,
  ShardFiguresReply,
  ShardFiguresRequest,
  TakeHashReply,
  TakeHashRequest,
  TopologyReply,
  TransferLeaderReply,
  TransferLeaderRequest,
  TxnReply,
  TxnRequest,
} from '../../proto/messages.js';
import type { Permissions } from '../auth/permissions.js';
import { KvError } from '../errors.js';
import { Batcher } from './batching/batcher.js';
import { checkToken, closedError, Connections, type Access } from './connections.js';
import { LogTime, type CallBounds } from './log-time.js';
import { Operation } from './batching/operation.js';
import {
  checkBatch,
  checkBytes,
  checkCommands,
  checkDeadline,
  checkMessage,
  checkOperationOptions,
  checkRequest,
  checkTxn,
  isForAnyReplica,
  keyWritten,
  sliceFrom,
  withSession,
  withToken,
} from './requests.js';
import { RetriedCalls } from './retried-calls.js';
import { Routes } from './routing/routes.js';
import { scanPages } from './scan.js';
import { PipelineSender, UnarySender } from './batching/senders.js';
import { SessionBook } from './session-tracker.js';
import type { SessionToken } from './session-token.js';
import { TopologyCache } from './routing/topology-cache.js';
import { asKvError, callUnary, cancelledError } from './unary-call.js';
import type { WriteKind, RequestOf, ReplyOf } from '../wire/operations.js';
import type { Call } from '../../proto/definitions.js';
import { rpc } from '../wire/rpc.js';
import { resultOf } from '../wire/operations.js';
import { errorDetail } from '../wire/status.js';

/** Below the lifetime of a session's writes (50 s), so that no retry comes too late to be known. */
export const timeoutMsMax = 45_000;

export interface ClientOptions extends Access {
  /** The authentication token from `quorate auth token add`. */
  readonly authToken?: string;
  /** host:port of client addresses; any node will do, more are better. */
  readonly endpoints: readonly string[];
  /** For a whole operation with its retries, up to 45 s; 10 s if absent. */
  readonly timeoutMs?: number;
  /**
   * Operations begun in one turn of the event loop go out together, over one stream to each node.
   * True if absent; false: each is a call of its own.
   */
  readonly batching?: boolean;
}

export interface OperationOptions {
  readonly timeoutMs?: number;
  /** Ends the waiting. A write that was sent already may still be applied: see `outcome`. */
  readonly signal?: AbortSignal;
  /**
   * What the session has seen: goes with the request and takes in what the reply has seen. A read
   * with a token is one at level AT_LEAST, answered by any replica, if it names no other level.
   */
  readonly sessionToken?: SessionToken;
  /** An alias of `sessionToken`. */
  readonly token?: SessionToken;
}

export interface CommandOptions extends OperationOptions {
  /** The version of RESP, the Redis protocol, in which replies are encoded. Defaults to 2. */
  readonly protocol?: 2 | 3;
}

type Put = Omit<PutRequest, 'header' | 'session'>;
type Delete = Omit<DeleteRequest, 'header' | 'session'>;
type Increment = Omit<IncrementRequest, 'header' | 'session' | 'delta'> & { delta?: number };
type Txn = Omit<TxnRequest, 'header' | 'session'>;
/** A prefix that is a string stands for its UTF-8 bytes. */
type Scan = Omit<ScanRequest, 'prefix'> & { prefix?: Uint8Array | string };
interface WithHeader {
  header?: ReplyHeader | null | undefined;
}

const writeCalls: { readonly [K in WriteKind]: Call<RequestOf<K>, ReplyOf<K>> } = rpc;

/** All methods reject with KvError. Writes carry a session: a retry never writes twice. */
export class QuorateClient {
  private readonly timeoutMs: number;
  private readonly batching: boolean;
  private readonly connections: Connections;
  private readonly book = new SessionBook();
  private readonly routes: Routes;
  private readonly calls: RetriedCalls;
  private readonly batcher: Batcher;
  private readonly logTime: LogTime;
  private readonly topologyCache: TopologyCache;
  /** Version of the topology after the last change that this client made. */
  private changedVersion = 0;

  constructor(options: ClientOptions) {
    const { endpoints, timeoutMs = 10_000, batching = true, authToken, ...rest } = { ...options };
    const access = authToken === undefined ? rest : { ...rest, token: authToken };
    if (!(endpoints instanceof Array) || endpoints.length === 0)
      throw new RangeError(
        "endpoints must name at least one node, as in { endpoints: ['127.0.0.1:7400'] }",
      );
    const wrong = endpoints.find((endpoint) => !/^.+:\d{1,5}$/.test(endpoint));
    if (wrong !== undefined)
      throw new RangeError(`endpoints must be host:port (e.g. 127.0.0.1:7400), got '${wrong}'`);
    checkToken(access, endpoints);
    this.timeoutMs = Math.min(timeoutMs, timeoutMsMax);
    this.batching = batching;
    const routes = new Routes(endpoints);
    this.routes = routes;
    const connections = new Connections(() => routes.cluster, access);
    this.connections = connections;
    this.topologyCache = new TopologyCache(routes, connections);
    this.calls = new RetriedCalls(connections, routes);
    const alone = new UnarySender(connections);
    const together = batching ? new PipelineSender(connections) : alone;
    const onReply = ({ header }: WithHeader): void => {
      this.learn(header);
    };
    this.batcher = new Batcher({ routes, together, alone, onReply });
    this.logTime = new LogTime(this.book, (key, deadline) =>
      this.askTime(key, { deadline, signal: undefined }),
    );
  }

  get(request: GetRequest, options: OperationOptions = {}): Promise<GetReply> {
    return this.read(request, options);
  }

  put(request: Put, options: OperationOptions = {}): Promise<PutReply> {
    return this.writeOne('put', request, options);
  }

  delete(request: Delete, options: OperationOptions = {}): Promise<DeleteReply> {
    return this.writeOne('delete', request, options);
  }

  /** Adds `delta`, which defaults to 1, to a counter. */
  async increment(request: Increment, options: OperationOptions = {}): Promise<IncrementReply> {
    checkRequest('increment', request);
    return this.writeOne('increment', { ...request, delta: request.delta ?? 1 }, options);
  }

  /** All keys in one slot (use a `{tag}`). */
  async txn(request: Txn, options: OperationOptions = {}): Promise<TxnReply> {
    checkRequest('txn', request);
    const key = checkTxn(request);
    return this.write(key, options, (session, bounds) =>
      this.callAlone(rpc.txn, { ...request, session }, key, bounds),
    );
  }

  /**
   * Carries out one command of Redis on a key, for example ['HGET', key, 'field'], and returns the reply in the form of
   * the Redis protocol. After an unknown outcome it is not sent again: a repetition may count twice.
   */
  async command(
    key: Uint8Array,
    words: readonly (Uint8Array | string)[],
    options: CommandOptions = {},
  ): Promise<Uint8Array> {
    const [reply] = await this.commands(key, [words], options);
    if (reply === undefined) throw asKvError(new Error('a command has no reply'));
    return reply;
  }

  /** As `command`, for several on keys of one slot. They are carried out together, or none is. */
  async commands(
    key: Uint8Array,
    commands: readonly (readonly (Uint8Array | string)[])[],
    options: CommandOptions = {},
  ): Promise<readonly Uint8Array[]> {
    checkCommands(key, commands);
    const bounds = { ...this.boundsOf(options), key, once: true };
    const request = {
      commands: commands.map((words) => ({ words: words.map((word) => Buffer.from(word)) })),
      protocol: options.protocol ?? 2,
    };
    return (await this.calls.call(rpc.command, request, bounds)).replies ?? [];
  }

  /**
   * Each operation on its own, retried on its own; results in order, failures among them as `error`.
   * Any number of operations: they are sent in as many batches as the limits of a request want.
   * Rejects when no node could be asked for its time (which writes need), or the signal says so.
   */
  async batch(
    operations: readonly OperationMessage[],
    options: OperationOptions = {},
  ): Promise<readonly OperationResultMessage[]> {
    checkBatch(operations);
    const { closed } = this.connections;
    if (closed.aborted) throw closedError('notApplied');
    this.topologyCache.open();
    const bounds = this.boundsOf(options);
    const written = operations.map(keyWritten).find((key) => key !== undefined);
    if (written !== undefined) await this.timeKnown(written, bounds);
    const results: OperationResultMessage[] = [];
    while (results.length < operations.length) {
      if (bounds.signal?.aborted === true)
        throw cancelledError(results.length > 0 ? 'unknown' : 'notApplied');
      const slice = sliceFrom(operations, results.length);
      results.push(...(await Promise.all(slice.map((each) => this.resultOf(each, bounds)))));
      if (closed.aborted) throw closedError('unknown');
    }
    return results;
  }

  /**
   * Pages of a scan, slot by slot, each from a node that has the slot; the timeout is for one page. Goes
   * on where it was, and no key comes twice, when nodes fail and slots move. Begin again with the last
   * `cursor` after a failure.
   */
  async *scan(request: Scan, options: OperationOptions = {}): AsyncGenerator<ScanReply> {
    checkRequest('scan', request);
    const prefix =
      typeof request.prefix === 'string' ? Buffer.from(request.prefix) : request.prefix;
    const encoded = { ...request, prefix: prefix ?? new Uint8Array() };
    this.topologyCache.open();
    yield* scanPages(this.calls, encoded, () => this.boundsOf(options));
  }

  /** Reads the log time of the key's shard, by which its keys expire. The permission to write the key is enough. */
  async readLogTime(key: Uint8Array, options: OperationOptions = {}): Promise<number> {
    checkBytes('key', key);
    return this.askTime(key, this.boundsOf(options));
  }

  /** Gets the status of the node at `endpoint`; asks once, and no other node. */
  status(endpoint: string, options: OperationOptions = {}): Promise<StatusReply> {
    return this.at(endpoint, rpc.status, {}, options);
  }

  /** Makes one cluster of the first nodes; `endpoints` must name them. The same again changes nothing. */
  async initCluster(
    request: InitClusterRequest,
    options: OperationOptions = {},
  ): Promise<TopologyReply> {
    return this.calls.call(rpc.initCluster, request, this.boundsOf(options));
  }

  /**
   * One command of the metadata group, e.g. { kind: 'drain', node: 3 }. KV_INVALID: it was refused.
   * `ifVersion`: only if the map is of this version still.
   */
  async changeCluster(
    command: object,
    { ifVersion = 0, ...options }: OperationOptions & { readonly ifVersion?: number } = {},
  ): Promise<ChangeClusterReply> {
    const request = { command: JSON.stringify(command), ifVersion };
    // Said again, these make more shards; the same of others changes nothing.
    const once =
      'kind' in command && (command.kind === 'createShard' || command.kind === 'splitShard');
    const reply = await this.calls.call(rpc.changeCluster, request, {
      ...this.boundsOf(options),
      once,
    });
    this.changedVersion = Math.max(this.changedVersion, reply.version);
    return reply;
  }

  /** Reads roles, users and tokens, as the asked node knows them. Needs the right to change the cluster. */
  async rights(options: OperationOptions = {}): Promise<Permissions> {
    const bounds = { ...this.boundsOf(options), isRead: true };
    const { document } = await this.calls.call(rpc.getRights, {}, bounds);
    return JSON.parse(document) as Permissions;
  }

  /** The cluster as the node that answers knows it, with all changes that this client has made. */
  async topology(options: OperationOptions = {}): Promise<TopologyReply> {
    const wanted = this.changedVersion;
    return this.calls.call(
      rpc.getTopology,
      {},
      {
        ...this.boundsOf(options),
        isRead: true,
        problemOf: ({ version }, endpoint) =>
          version < wanted ? topologyBehind(endpoint, { version, wanted }) : undefined,
      },
    );
  }

  /** Which slots would have to move so that every shard has its share. Changes nothing. */
  async planRebalance(
    request: PlanRebalanceRequest,
    options: OperationOptions = {},
  ): Promise<PlanRebalanceReply> {
    return this.calls.call(rpc.planRebalance, request, {
      ...this.boundsOf(options),
      isRead: true,
    });
  }

  /** Resolves when another replica leads the group. */
  async transferLeader(
    request: TransferLeaderRequest,
    options: OperationOptions = {},
  ): Promise<TransferLeaderReply> {
    return this.calls.call(rpc.transferLeader, request, this.boundsOf(options));
  }

  /** The index at which every replica of a group takes the hash of its state, for `replicaHash`. */
  async takeHash(request: TakeHashRequest, options: OperationOptions = {}): Promise<TakeHashReply> {
    return this.calls.call(rpc.takeHash, request, this.boundsOf(options));
  }

  /** What the leader of a shard knows of its slots, and of migrations that it is the source of. */
  async shardFigures(
    request: ShardFiguresRequest,
    options: OperationOptions = {},
  ): Promise<ShardFiguresReply> {
    return this.calls.call(rpc.shardFigures, request, this.boundsOf(options));
  }

  /** Carries out steps of a migration at the shard that gets the slots: for the restore of a backup. */
  async stepMigration(
    request: StepMigrationRequest,
    options: OperationOptions = {},
  ): Promise<StepMigrationReply> {
    return this.calls.call(rpc.stepMigration, request, this.boundsOf(options));
  }

  /** Gets the state hash of the replica on the node at `endpoint`. */
  replicaHash(
    endpoint: string,
    request: ReplicaHashRequest,
    options: OperationOptions = {},
  ): Promise<ReplicaHashReply> {
    return this.at(endpoint, rpc.replicaHash, request, options);
  }

  /**
   * Whatever is under way rejects with KV_CANCELLED, and so does every later call. Nothing of the client
   * keeps the process alive afterwards.
   */
  close(): void {
    this.topologyCache.close();
    this.batcher.close();
    this.connections.close();
  }

  /** One call to one node, which does not pass it on. */
  async at<Q extends object, R extends object>(
    endpoint: string,
    called: Call<Q, R>,
    request: Q,
    options: OperationOptions,
  ): Promise<R> {
    return callUnary(this.connections, called, request, { ...this.boundsOf(options), endpoint });
  }

  private async read(request: GetRequest, options: OperationOptions): Promise<GetReply> {
    this.topologyCache.open();
    checkRequest('get', request);
    const bounds = this.boundsOf(options);
    checkMessage({ get: request });
    const reply = this.batching
      ? replyOf((await this.run({ get: request }, bounds)).get)
      : await this.readAlone(request, bounds);
    bounds.token?.learn(reply.header);
    return reply;
  }

  private async readAlone(request: GetRequest, bounds: CallBounds): Promise<GetReply> {
    const { token } = bounds;
    const get = (token && withToken({ get: request }, token).get) ?? request;
    const reply = await this.calls.call(rpc.get, get, {
      ...bounds,
      anyReplica: isForAnyReplica(get.level),
      key: get.key,
      header: get.header ?? undefined,
      isRead: true,
    });
    this.learn(reply.header);
    return reply;
  }

  /** Log time: of the leader of the key's shard. */
  private async askTime(key: Uint8Array, bounds: CallBounds): Promise<number> {
    const options = { ...bounds, key, isRead: true, header: { wantLogTime: true } };
    const { header } = await this.calls.call(rpc.get, { key, withoutValue: true }, options);
    this.learn(header);
    if (!header?.logTimeMs) throw asKvError(new Error('the leader did not report its log time'));
    return header.logTimeMs;
  }

  private async timeKnown(key: Uint8Array, bounds: CallBounds): Promise<void> {
    if (!this.book.knowsLogTime) await this.logTime.known(key, bounds);
  }

  private async writeOne<K extends WriteKind>(
    kind: K,
    request: Omit<RequestOf<K>, 'header' | 'session'> & { readonly key: Uint8Array },
    options: OperationOptions,
  ): Promise<ReplyOf<K>> {
    checkRequest(kind, request);
    checkMessage({ [kind]: request });
    return this.write(request.key, options, async (session, bounds) => {
      const full = { ...request, session } as unknown as RequestOf<K>;
      return this.batching
        ? replyOf((await this.run({ [kind]: full }, bounds))[kind] as ReplyOf<K> | undefined)
        : this.callAlone(writeCalls[kind], full, request.key, bounds);
    });
  }

  /** A write that is a call of its own. */
  private callAlone<Q extends object, R extends object>(
    called: Call<Q, R>,
    request: Q,
    key: Uint8Array,
    bounds: CallBounds,
  ): Promise<R> {
    const header = bounds.token?.headerOf('none');
    return this.calls.call(called, request, { ...bounds, header, key });
  }

  /** `key`: the write's, or one of several in one slot. */
  private async write<R extends WithHeader>(
    key: Uint8Array,
    options: OperationOptions,
    send: (session: SessionMessage, bounds: CallBounds) => Promise<R>,
  ): Promise<R> {
    this.topologyCache.open();
    const bounds = this.boundsOf(options);
    checkDeadline(bounds.deadline);
    await this.timeKnown(key, bounds);
    const reply = await this.inSession(key, (session) => send(session, bounds));
    this.learn(reply.header);
    bounds.token?.learn(reply.header, 'unknown');
    return reply;
  }

  /**
   * Where the clocks of shards are far apart, the write's last moment may be too far ahead for its own: then
   * it is sent once more, as another write, by the time of its shard.
   */
  private async inSession<R>(
    key: Uint8Array,
    send: (session: SessionMessage) => Promise<R>,
    mayRepeat = true,
  ): Promise<R> {
    const shard = this.routes.shardOf(this.routes.slotOf(key)) ?? 0;
    const session = this.book.begin(shard);
    try {
      return await send(session);
    } catch (reason) {
      const error = asKvError(reason);
      if (error.code === 'KV_SESSION_EXPIRED') this.book.forgetBehind(shard);
      if (!mayRepeat || !isTooFarAhead(error)) throw error;
      this.book.learnBehind(shard, (session.notAfterMs ?? 0) - (error.fields.size ?? 0));
    } finally {
      this.book.end(session);
    }
    return this.inSession(key, send, false);
  }

  /** One operation of a batch: failures are results too. */
  private async resultOf(
    operation: OperationMessage,
    bounds: CallBounds,
  ): Promise<OperationResultMessage> {
    const key = keyWritten(operation);
    try {
      const result =
        key === undefined
          ? await this.run(operation, bounds)
          : await this.inSession(key, (session) =>
              this.run(withSession(operation, session), bounds),
            );
      const { kind, reply } = resultOf(result) ?? {};
      bounds.token?.learn(reply?.header, kind === 'get' ? 'notApplied' : 'unknown');
      return result;
    } catch (error) {
      return { error: errorDetail(asKvError(error)) };
    }
  }

  private run(message: OperationMessage, bounds: CallBounds): Promise<OperationResultMessage> {
    return new Promise((resolve, reject) => {
      if (bounds.signal?.aborted === true) throw cancelledError('notApplied');
      checkMessage(message);
      checkDeadline(bounds.deadline);
      const operation = new Operation({
        ...bounds,
        message: bounds.token === undefined ? message : withToken(message, bounds.token),
        done: (error, result) => {
          if (result !== undefined) resolve(result);
          else reject(asKvError(error));
        },
      });
      this.batcher.submit(operation);
    });
  }

  private learn(header: ReplyHeader | null | undefined): void {
    this.book.learn(header?.logTimeMs);
  }

  private boundsOf(options: OperationOptions): CallBounds {
    checkOperationOptions(options);
    const { timeoutMs = this.timeoutMs, signal, sessionToken: token = options.token } = options;
    return { deadline: Date.now() + Math.min(timeoutMs, timeoutMsMax), signal, token };
  }
}

/** No attempt at the write was applied, and none will be: its last moment lies too far ahead. */
function isTooFarAhead({ code, outcome, fields }: KvError): boolean {
  return code === 'KV_INVALID' && outcome === 'notApplied' && (fields.limit ?? 0) > 0;
}

function replyOf<R>(reply: R | null | undefined): R {
  if (reply !== null && reply !== undefined) return reply;
  throw asKvError(new Error('the reply answers another kind of operation'));
}

function topologyBehind(
  endpoint: string,
  { version, wanted }: { readonly version: number; readonly wanted: number },
): KvError {
  return new KvError(
    `the node at ${endpoint} knows version ${version} of the topology, but this client has changed it to version ${wanted}`,
    { code: 'KV_UNAVAILABLE', outcome: 'notApplied' },
  );
}
