/**
 * Simulates RPCs from clients and nodes to the client ports of simulated nodes. An RPC over a cut
 * link hangs until the link is restored or its connection breaks, and an RPC fails if its target
 * process dies.
 *
 * A node keeps its connection to an address for as long as the other process lives, wherever a stale
 * name has led it. Like the real connection, it refuses a call that is meant for another node.
 */
import type { WatchEvent } from '../../../proto/messages.js';
import { createCodec, serviceDefinition } from '../../../proto/definitions.js';
import { Call } from '../../../src/shard/base/call.js';
import type { TopologyWatchOptions } from '../../../src/wire/topology-watch.js';
import type { Deadlines, DeadlineWaiter } from '../../../src/router/calls/deadlines.js';
import type { ForwardRequest, RpcForwarder } from '../../../src/router/forwarding/forwarder.js';
import type { ReplySink } from '../../../src/api/grpc/stream-methods.js';
import { rpc } from '../../../src/wire/rpc.js';
import { toKvError } from '../../../src/wire/status.js';
import { deadlineError, computeDeadline } from '../../../src/api/grpc/unary-call.js';
import type { UnaryDone } from '../../../src/router/calls/unary.js';
import type { ClientPortOptions } from '../../../src/node/client-port.js';
import { KvError } from '../../../src/runtime/errors.js';
import type { SimRandom } from '../random.js';
import type { Timeline } from '../timeline.js';
import type { Life } from './process-lifetime.js';
import { retransmitMs, type Links } from './links.js';

const admin = { ...serviceDefinition('Admin'), ...serviceDefinition('Backup') };
const eventCodec = createCodec<WatchEvent>('quorate.v1.WatchEvent');

/** Only these calls go to a seed, or ask who is at an address. */
const pathsForAnyNode = new Set(
  [rpc.discover, rpc.join, rpc.getTopology, rpc.status].map(({ path }) => path),
);

/** The process that currently serves an address. */
interface Endpoint {
  readonly place: number;
  readonly life: Life;
  readonly port: ClientPortOptions;
}

export interface SimCall {
  readonly place: number;
  readonly life: Life;
  readonly address: string;
  readonly path: string;
  readonly request: Uint8Array;
  readonly timeoutMs: number;
  readonly forwarded: boolean;
  /** The connections of the calling node. A client has none, and its calls always find their way. */
  readonly route?: Route;
}

interface Route {
  /** The node that must serve the call, or undefined if any node may. */
  readonly node: number | undefined;
  /** The process at the other end of each of the caller's connections, by address. */
  readonly connections: Map<string, Endpoint>;
}

export interface CallsOptions {
  readonly timeline: Timeline;
  readonly links: Links;
  readonly random: SimRandom;
  readonly count: (what: 'call hung' | 'call broke' | 'call misdirected') => void;
}

/** Routes RPCs to the client ports of all simulated nodes. */
export class Calls {
  private readonly options: CallsOptions;
  private readonly endpoints = new Map<string, Endpoint>();
  private readonly places = new Map<string, number>();

  constructor(options: CallsOptions) {
    this.options = options;
  }

  /** Registers the machine that will serve an address once its process runs. */
  know(address: string, place: number): void {
    this.places.set(address, place);
  }

  open(address: string, endpoint: Endpoint): void {
    this.endpoints.set(address, endpoint);
    endpoint.life.onEnd(() => {
      if (this.endpoints.get(address) === endpoint) this.endpoints.delete(address);
    });
  }

  of(place: number, life: Life): RpcForwarder {
    const connections = new Map<string, Endpoint>();
    const calls = {
      forwarded: 0,
      findWrongAnswer: () => undefined,
      forward: (
        { node, address, path, request, call, asOrigin = false }: ForwardRequest,
        done: UnaryDone,
      ) => {
        if (!asOrigin) calls.forwarded++;
        const timeoutMs = call.deadlineMs - life.monotonicMs();
        call.markMayHaveApplied();
        const forwarded = !asOrigin;
        if (node === undefined && !pathsForAnyNode.has(path))
          throw new Error(`${path} is sent to ${address} without the id of a node`);
        // The real forwarder replaces a connection for calls to any node every few seconds.
        const route = { node, connections: node === undefined ? new Map() : connections };
        const sent = { place, life, address, path, request, timeoutMs, forwarded, route };
        this.call(sent, (error, reply) => {
          if (error?.outcome === 'notApplied') call.markNotApplied();
          done(error, reply);
        });
      },
      close: () => undefined,
    };
    return calls;
  }

  /** Sends an RPC. `done` is called at most once, and only while the calling process is alive. */
  call(call: SimCall, done: UnaryDone): void {
    let isOpen = true;
    const answer: UnaryDone = (error, reply) => {
      call.life.enter(() => {
        if (!isOpen) return;
        isOpen = false;
        done(error, reply);
      });
    };
    this.getThrough(
      call.place,
      call,
      (endpoint) => {
        if (endpoint === undefined) {
          answer(unreachable(call.address), undefined);
          return;
        }
        const farewell = endpoint.life.onEnd(() => {
          this.wayBack(endpoint.place, call, () => {
            answer(this.broken(call.address), undefined);
          });
        });
        endpoint.life.enter(() => {
          serve(endpoint, call, (error, reply) => {
            farewell();
            this.wayBack(endpoint.place, call, (isBroken) => {
              if (isBroken) answer(this.broken(call.address), undefined);
              else answer(error, reply);
            });
          });
        });
      },
      () => {
        answer(this.broken(call.address), undefined);
      },
    );
  }

  /** Retries the delivery while the link is cut. The connection may break in the meantime. */
  private getThrough(
    from: number,
    { address, route }: Pick<SimCall, 'address' | 'route'>,
    arrived: (endpoint: Endpoint | undefined) => void,
    brokeOnTheWay: () => void,
  ): void {
    const { timeline, links, random } = this.options;
    const named = this.places.get(address) ?? 0;
    const connected = route?.connections.get(address);
    const staleTo = route && links.staleNames.get(named);
    const to = connected?.life.isOver === false ? connected.place : (staleTo ?? named);
    const attempt = (hung: boolean): void => {
      if (links.isCut(from, to)) {
        if (!hung) this.options.count('call hung');
        if (hung && random.chance(0.02)) brokeOnTheWay();
        else
          timeline.after(retransmitMs, () => {
            attempt(true);
          });
        return;
      }
      const endpoint =
        to === named
          ? this.endpoints.get(address)
          : [...this.endpoints.values()].find(({ place }) => place === to);
      arrived(route && endpoint ? this.checkIdentity(endpoint, address, route) : endpoint);
    };
    timeline.after(links.delayMs(from, to), () => {
      attempt(false);
    });
  }

  /** Returns the endpoint if it may serve the call. Otherwise the caller gives up the connection. */
  private checkIdentity(endpoint: Endpoint, address: string, route: Route): Endpoint | undefined {
    const { node: found } = endpoint.port.components.infrastructure;
    if (route.node === undefined || route.node === found) {
      route.connections.set(address, endpoint);
      return endpoint;
    }
    this.options.count('call misdirected');
    route.connections.delete(address);
    return undefined;
  }

  private wayBack(from: number, { place, life }: SimCall, arrived: (broke: boolean) => void): void {
    const { timeline, links, random } = this.options;
    const attempt = (): void => {
      if (life.isOver) return;
      if (!links.isCut(from, place)) arrived(false);
      else if (random.chance(0.02)) arrived(true);
      else timeline.after(retransmitMs, attempt);
    };
    timeline.after(links.delayMs(from, place), attempt);
  }

  private broken(address: string): KvError {
    this.options.count('call broke');
    return new KvError(`connection to ${address} broke while a request was under way`, {
      code: 'KV_UNKNOWN_OUTCOME',
      outcome: 'unknown',
      unreachable: true,
    });
  }

  /** Watches the topology like `watchTopology`, but over simulated links. */
  watch(place: number, life: Life, options: TopologyWatchOptions): () => void {
    const watch = new Watch(options, (event) => eventCodec.decode(event));
    const end = (reason: string): void => {
      life.enter(() => {
        watch.end(reason);
      });
    };
    this.getThrough(
      place,
      {
        address: options.endpoint,
        route: { node: options.expected?.nodeId, connections: new Map() },
      },
      (endpoint) => {
        if (endpoint === undefined) {
          end('connection refused');
          return;
        }
        const sink = this.sinkOf(endpoint, { place, life, watch });
        endpoint.life.onEnd(() => {
          end('the connection broke');
        });
        endpoint.life.enter(() => {
          endpoint.port.services.streamMethods.watch(options.request, sink).then(
            () => {
              end('the stream was closed');
            },
            (error: unknown) => {
              end(String(error));
            },
          );
        });
      },
      () => {
        end('the connection broke');
      },
    );
    return () => {
      watch.end(undefined);
    };
  }

  private sinkOf(
    endpoint: Endpoint,
    { place, life, watch }: { readonly place: number; readonly life: Life; readonly watch: Watch },
  ): ReplySink<Uint8Array> {
    const { links } = this.options;
    const send = (event: Uint8Array): Promise<void> =>
      new Promise((resolve) => {
        // A lost event is noticed only by the watcher, through its timeout.
        links.carry(endpoint.place, place, () => {
          life.enter(() => {
            watch.tell(event);
          });
        });
        endpoint.life.after(1, resolve);
      });
    return {
      send,
      access: () => undefined,
      get ended(): boolean {
        return watch.ended || life.isOver;
      },
    };
  }
}

const firstEventMs = 5000;
const missedMax = 3;

/** The client side of a topology watch. */
class Watch {
  ended = false;
  private stopSilence: () => void = () => undefined;
  private readonly options: TopologyWatchOptions;
  private readonly decode: (event: Uint8Array) => WatchEvent;

  constructor(options: TopologyWatchOptions, decode: (event: Uint8Array) => WatchEvent) {
    this.options = options;
    this.decode = decode;
    this.expectWithin(firstEventMs);
  }

  tell(bytes: Uint8Array): void {
    if (this.ended) return;
    const event = this.decode(bytes);
    this.expectWithin((event.heartbeatMs ?? 0) * missedMax || firstEventMs);
    this.options.onEvent(event);
  }

  end(reason: string | undefined): void {
    if (this.ended) return;
    this.ended = true;
    this.stopSilence();
    if (reason !== undefined) this.options.onEnd(reason);
  }

  private expectWithin(ms: number): void {
    this.stopSilence();
    this.stopSilence = this.options.startTimer(ms, () => {
      this.end(`nothing was heard for ${ms} ms`);
    });
  }
}

function unreachable(address: string): KvError {
  return new KvError(`${address}: connection refused`, {
    code: 'KV_UNAVAILABLE',
    outcome: 'notApplied',
    unreachable: true,
  });
}

/** Serves one RPC as the endpoints of a real client port do. */
function serve(
  endpoint: Endpoint,
  { path, request, timeoutMs, forwarded }: SimCall,
  done: UnaryDone,
): void {
  const { services, adminMethods } = endpoint.port;
  const method = services.unaryMethods.get(path);
  if (method !== undefined) {
    const deadlineMs = computeDeadline(timeoutMs, endpoint.life.monotonicMs(), services.limits);
    const call = new ServedCall(deadlineMs, forwarded, services.deadlines, done);
    if (timeoutMs <= 0) call.expire();
    else {
      services.deadlines.add(call);
      method(request, call, (error, reply) => {
        call.answer(error, reply);
      });
    }
    return;
  }
  const name = path.slice(path.lastIndexOf('/') + 1);
  const definition = admin[name];
  const adminMethod = adminMethods[name];
  if (definition === undefined || adminMethod === undefined)
    throw new Error(`there is no method ${path}`);
  const decoded: object = definition.requestDeserialize(Buffer.from(request));
  adminMethod(decoded, forwarded).then(
    (reply) => {
      done(undefined, definition.responseSerialize(reply));
    },
    (error: unknown) => {
      done(toKvError(error), undefined);
    },
  );
}

class ServedCall extends Call implements DeadlineWaiter {
  private readonly deadlines: Deadlines;
  private readonly done: UnaryDone;

  constructor(deadlineMs: number, forwarded: boolean, deadlines: Deadlines, done: UnaryDone) {
    super(deadlineMs);
    this.forwarded = forwarded;
    this.deadlines = deadlines;
    this.done = done;
  }

  expire(): void {
    this.answer(deadlineError(this.mayHaveApplied), undefined);
  }

  answer(error: KvError | undefined, reply: Uint8Array | undefined): void {
    if (this.ended) return;
    this.deadlines.remove(this);
    this.end();
    this.done(error, reply);
  }
}
