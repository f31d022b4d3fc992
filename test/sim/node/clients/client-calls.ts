/**
 * The RPC layer of a simulated client. It uses the real client's routing and retries over simulated
 * connections, and encodes every request to bytes.
 */
import type {
  CommandRequest,
  OperationMessage,
  OperationResultMessage,
  ReplyHeader,
} from '../../../../proto/messages.js';
import { Attempts, firstAttemptMs } from '../../../../src/client/attempts.js';
import { Routes } from '../../../../src/client/routing/routes.js';
import type { RpcMethod } from '../../../../proto/definitions.js';
import { rpc } from '../../../../src/wire/rpc.js';
import type { OperationKind, ReplyOf, RequestOf } from '../../../../src/wire/operations.js';
import { KvError } from '../../../../src/runtime/errors.js';
import { isPin } from '../../../../src/slots/pins.js';
import { toSlotOrPin, type Slot } from '../../../../src/slots/slot.js';
import type { SimRandom } from '../../random.js';
import { Life } from '../process-lifetime.js';
import { addressOf, type NodeWorld } from '../sim-node.js';
import { detailToError } from '../../../../src/wire/status.js';

/** A single-key RPC, which may be sent as part of a batch. */
export interface KeyCall<Q extends object, R extends object> extends RpcMethod<Q, R> {
  readonly wrap: (request: Q) => OperationMessage;
  readonly unwrap: (result: OperationResultMessage) => R | null | undefined;
}

const keyCall = <K extends OperationKind>(
  kind: K,
  call: RpcMethod<RequestOf<K>, ReplyOf<K>>,
): KeyCall<RequestOf<K>, ReplyOf<K>> => ({
  ...call,
  wrap: (request) => ({ [kind]: request }),
  unwrap: (result) => result[kind] as ReplyOf<K> | null | undefined,
});

export const get = keyCall('get', rpc.get);
export const put = keyCall('put', rpc.put);
export const del = keyCall('delete', rpc.delete);
export const increment = keyCall('increment', rpc.increment);

export interface CallOptions {
  /** The key that routes the request. A scan is routed by the slot of its page instead. */
  readonly key?: Uint8Array;
  readonly slot?: Slot | undefined;
  readonly isRead: boolean;
  readonly withinMs: number;
  readonly wantLogTime?: boolean;
}

export class ClientCalls {
  readonly life: Life;
  private readonly world: NodeWorld;
  private readonly place: number;
  private readonly routes: Routes;
  private readonly followsMap: boolean;

  constructor(world: NodeWorld, place: number, random: SimRandom) {
    this.world = world;
    this.place = place;
    const { timeline, plan } = world;
    this.life = new Life(timeline, { offsetMs: 0, rate: 1 });
    const seeds = Array.from({ length: plan.nodes }, (_, n) => addressOf(n + 1));
    this.routes = new Routes(random.shuffled(seeds), () => timeline.now);
    this.followsMap = random.chance(0.7);
    this.routes.onNewerMapVersion = (endpoint) => {
      if (this.followsMap) void this.learnMap(endpoint);
    };
  }

  /** Sends a request with retries, as the real client does. */
  call<Q extends object, R extends object>(
    called: RpcMethod<Q, R>,
    request: Q,
    options: CallOptions,
  ): Promise<R> {
    return this.retried(called, request, options);
  }

  /** Sends the first attempt in a batch and retries it individually, as the real client does. */
  callTogether<Q extends object, R extends object>(
    called: KeyCall<Q, R>,
    request: Q,
    options: CallOptions & { readonly together: Together },
  ): Promise<R> {
    const { together } = options;
    return this.retried(called, request, options, {
      endpoint: together.endpoint,
      ask: async () => {
        const result = await together.add(called.wrap(request));
        if (result.error) throw detailToError(result.error);
        const reply = called.unwrap(result);
        if (reply === null || reply === undefined)
          throw new Error(`the reply to a batch has no answer to ${called.path}`);
        return reply;
      },
    });
  }

  /** Sends Redis commands as one transaction, once, and returns their encoded replies. A command may block for `waitMs`. */
  async command(
    argvs: readonly (readonly string[])[],
    key: Uint8Array,
    withinMs: number,
    waitMs: number,
    fields: Pick<CommandRequest, 'plainPort'> = {},
  ): Promise<readonly string[]> {
    const slot = this.routes.findSlot(key);
    const endpoint = this.routes.pickLeaderEndpoint(slot);
    const commands = argvs.map((argv) => ({ words: argv.map((word) => Buffer.from(word)) }));
    const bytes = rpc.command.request.encode({ commands, protocol: 2, waitMs, ...fields });
    const reply = await this.attempt(endpoint, rpc.command.path, bytes, withinMs).catch(
      (error: unknown) => {
        // After the faults, no other call may correct a route to a node that is lost for good.
        if (error instanceof KvError && !this.world.isStormy)
          this.routes.onFailure(slot, endpoint, error);
        throw error;
      },
    );
    const { replies = [] } = rpc.command.reply.decode(Buffer.from(reply));
    return replies.map((encoded) => Buffer.from(encoded).toString());
  }

  /** Creates a batch of `length` operations for the node that should have `key`. */
  batch(length: number, key: Uint8Array): Together {
    const endpoint = this.routes.pickLeaderEndpoint(this.routes.findSlot(key));
    return new Together(endpoint, length, async (operations) => {
      const header = { mapVersion: this.routes.mapVersion, redirect: false };
      const bytes = rpc.batch.request.encode({ header, operations: [...operations] });
      const reply = await this.attempt(endpoint, rpc.batch.path, bytes, firstAttemptMs);
      return rpc.batch.reply.decode(Buffer.from(reply)).results ?? [];
    });
  }

  pause(ms: number): Promise<void> {
    return new Promise((resolve) => {
      this.life.after(ms, resolve);
    });
  }

  private async retried<Q extends object, R extends object>(
    called: RpcMethod<Q, R>,
    request: Q,
    { key, slot: given, isRead, withinMs, wantLogTime = false }: CallOptions,
    first?: { readonly endpoint: string; readonly ask: () => Promise<R> },
  ): Promise<R> {
    const { world, routes } = this;
    const attempts = new Attempts(isRead, { wallMs: () => world.timeline.now });
    const deadline = world.timeline.now + withinMs;
    let hint = given;
    for (let attempt = 0; ; attempt++) {
      if (attempt > 0 && !isRead) world.coverage.count('write tried again');
      const slot = hint ?? (key && routes.findSlot(key));
      if (slot !== undefined && isPin(slot)) world.coverage.count('asked a pin');
      const together = attempt === 0 ? first : undefined;
      const endpoint = together?.endpoint ?? routes.pickLeaderEndpoint(slot);
      try {
        if (together !== undefined) return await together.ask();
        const redirect = attempts.wantsRedirect && slot !== undefined;
        const own = wantLogTime ? { wantLogTime } : {};
        const header = { mapVersion: routes.mapVersion, redirect, ...own };
        const left = Math.min(deadline - world.timeline.now, firstAttemptMs);
        const bytes = called.request.encode({ ...request, header });
        const reply = called.reply.decode(
          Buffer.from(await this.attempt(endpoint, called.path, bytes, left)),
        );
        const { header: answered }: { header?: ReplyHeader | null | undefined } = reply;
        routes.onSuccess(endpoint, answered?.mapVersion);
        return reply;
      } catch (reason) {
        if (!(reason instanceof KvError)) throw reason;
        const waitMs = attempts.recordFailure(endpoint, reason, deadline);
        routes.onFailure(slot, endpoint, reason);
        this.replaceLostSeeds();
        hint = (key === undefined ? pinOf(reason) : routes.findSlotHint(key, reason)) ?? given;
        if (hint !== undefined && isPin(hint)) world.coverage.count('pin named by an error');
        if (together !== undefined) world.coverage.count('left its batch to try again');
        if (waitMs === undefined) throw attempts.toFinalError(reason);
        if (waitMs > 0) await this.pause(waitMs);
      }
    }
  }

  /** Sends one attempt to one node. */
  attempt(
    address: string,
    path: string,
    request: Uint8Array,
    timeoutMs: number,
    forwarded = false,
  ): Promise<Uint8Array> {
    const { place, life } = this;
    return new Promise((resolve, reject) => {
      const cancel = life.after(timeoutMs, () => {
        const text = `${address}: no answer within the deadline`;
        reject(new KvError(text, { code: 'KV_DEADLINE', outcome: 'unknown' }));
      });
      const call = { place, life, address, path, request, timeoutMs, forwarded };
      this.world.calls.call(call, (error, reply) => {
        cancel();
        if (error !== undefined) reject(error);
        else resolve(reply ?? new Uint8Array());
      });
    });
  }

  /** Tells the client about the present nodes if none of its seeds is left, as its owner would. */
  private replaceLostSeeds(): void {
    const present = this.world.nodes.filter(({ isDestroyed }) => !isDestroyed);
    if (present.some(({ host }) => host <= this.world.plan.nodes)) return;
    const serving = present.find(({ port }) => port !== undefined);
    if (serving !== undefined) void this.learnMap(addressOf(serving.host));
  }

  private async learnMap(endpoint: string): Promise<void> {
    try {
      const bytes = rpc.getTopology.request.encode({});
      const reply = await this.attempt(endpoint, rpc.getTopology.path, bytes, firstAttemptMs);
      const topology = rpc.getTopology.reply.decode(Buffer.from(reply));
      if (topology.version > 0) this.routes.applyTopology(topology);
    } catch (error) {
      // Ignore a failed refresh, because a later error will report the outdated topology again.
      if (!(error instanceof KvError)) this.world.fail(error);
    }
  }
}

type SendBatch = (
  operations: readonly OperationMessage[],
) => Promise<readonly OperationResultMessage[]>;

/** Collects operations and sends them in one message once all have been added. */
export class Together {
  readonly endpoint: string;
  private readonly length: number;
  private readonly send: SendBatch;
  private readonly operations: OperationMessage[] = [];
  private begin: (results: ReturnType<SendBatch>) => void = () => undefined;
  private readonly results: ReturnType<SendBatch>;

  constructor(endpoint: string, length: number, send: SendBatch) {
    this.endpoint = endpoint;
    this.length = length;
    this.send = send;
    this.results = new Promise((resolve) => {
      this.begin = resolve;
    });
  }

  /** Adds an operation. Rejects if the whole batch fails. */
  async add(operation: OperationMessage): Promise<OperationResultMessage> {
    const at = this.operations.push(operation) - 1;
    if (this.operations.length === this.length) this.begin(this.send(this.operations));
    return (await this.results)[at] ?? {};
  }
}

/** Finds the pin that has the first keys of a scan's page, if they are pinned. */
function pinOf({ fields: { pinSlot = 0, shardId = 0 } }: KvError): Slot | undefined {
  return pinSlot > 0 && shardId > 0 ? toSlotOrPin(pinSlot) : undefined;
}
