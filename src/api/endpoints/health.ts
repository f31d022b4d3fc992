/**
 * grpc.health.v1: '' and 'quorate.v1.KV' for the node, 'shard/1' and so on for its replicas. A shard
 * that leaves the node is unknown afterwards. (The library's own implementation forgets no name.)
 */
import { status, type ServerUnaryCall, type ServerWritableStream } from '@grpc/grpc-js';
import type { sendUnaryData, Server } from '@grpc/grpc-js';
import { createRequire } from 'node:module';
import { join } from 'node:path';
import { loadServiceDefinition } from '../../../proto/definitions.js';
import { truncateMessage } from '../../wire/status.js';

/** The library has the file. Its code is not loaded: it would bring another copy of protobufjs. */
export const healthFile = join(
  createRequire(import.meta.url).resolve('grpc-health-check'),
  '../../../proto/health/v1/health.proto',
);

/** As the file numbers them. */
const ServingStatus = { serving: 1, notServing: 2, serviceUnknown: 3 } as const;
type ServingStatus = (typeof ServingStatus)[keyof typeof ServingStatus];

interface HealthRequest {
  readonly service: string;
}
interface HealthReply {
  readonly status: ServingStatus;
}
type WatchCall = ServerWritableStream<HealthRequest, HealthReply>;

/** What the node as a whole is called. */
const nodeServices = ['', 'quorate.v1.KV'];

/** Watchers of all names together. */
export const watchersMax = 1000;

/** What health asks of a replica of a shard. */
export interface ReplicaState {
  readonly id: number;
  readonly isRestoring: boolean;
  readonly leaderNode: number | undefined;
}

export class Health {
  /** Whether each replica of this node can serve. */
  private readonly shards = new Map<number, boolean>();
  private readonly statuses = new Map<string, ServingStatus>();
  private readonly watchers = new Set<WatchCall>();

  addTo(server: Server): void {
    server.addService(loadServiceDefinition(healthFile, 'grpc.health.v1.Health'), {
      Check: (
        { request }: ServerUnaryCall<HealthRequest, HealthReply>,
        callback: sendUnaryData<HealthReply>,
      ) => {
        const found = this.statuses.get(request.service);
        if (found !== undefined) callback(null, { status: found });
        else {
          const details = truncateMessage(`unknown service '${request.service}'`);
          callback({ code: status.NOT_FOUND, details });
        }
      },
      Watch: (call: WatchCall) => {
        this.watch(call);
      },
      List: (_call: unknown, callback: sendUnaryData<object>) => {
        const statuses = [...this.statuses].map(([name, found]) => [name, { status: found }]);
        callback(null, { statuses: Object.fromEntries(statuses) });
      },
    });
  }

  /** How many calls are told of changes. */
  get watching(): number {
    return this.watchers.size;
  }

  /** What is so now; called again and again. `serving`: the node as a whole. */
  update(serving: boolean, replicas: readonly ReplicaState[]): void {
    for (const name of nodeServices) this.set(name, statusOf(serving));
    for (const { id, isRestoring, leaderNode } of replicas)
      this.setShard(id, !isRestoring && leaderNode !== undefined);
    if (this.shards.size <= replicas.length) return;
    const present = new Set(replicas.map(({ id }) => id));
    for (const id of this.shards.keys()) if (!present.has(id)) this.setShard(id, undefined);
  }

  /** The node is about to stop. */
  leave(): void {
    for (const name of this.statuses.keys()) this.set(name, ServingStatus.notServing);
  }

  /** Ends the watches, which would keep their connections open until the node cuts them. */
  close(): void {
    for (const call of this.watchers)
      call.emit('error', { code: status.UNAVAILABLE, details: 'the node is shutting down' });
  }

  /** Undefined: the replica has left this node. Costs nothing when it changes nothing. */
  private setShard(id: number, serves: boolean | undefined): void {
    if (this.shards.get(id) === serves) return;
    if (serves === undefined) this.shards.delete(id);
    else this.shards.set(id, serves);
    this.set(`shard/${id}`, serves === undefined ? undefined : statusOf(serves));
  }

  /** Undefined: there is no such service any more. */
  private set(name: string, serves: ServingStatus | undefined): void {
    if (this.statuses.get(name) === serves) return;
    if (serves === undefined) this.statuses.delete(name);
    else this.statuses.set(name, serves);
    for (const call of this.watchers) if (call.request.service === name) this.tell(call);
  }

  private watch(call: WatchCall): void {
    if (this.watchers.size >= watchersMax) {
      call.emit('error', { code: status.RESOURCE_EXHAUSTED, details: 'too many watchers' });
      return;
    }
    this.watchers.add(call);
    const leave = (): void => {
      this.watchers.delete(call);
    };
    call.on('cancelled', leave);
    call.on('error', leave);
    this.tell(call);
  }

  private tell(call: WatchCall): void {
    call.write({ status: this.statuses.get(call.request.service) ?? ServingStatus.serviceUnknown });
  }
}

function statusOf(serves: boolean): ServingStatus {
  return serves ? ServingStatus.serving : ServingStatus.notServing;
}
