/** The state of a Redis connection as commands see it. connection/connection.ts implements it. */
import type { Socket } from 'node:net';
import type { StaleLevel } from '../../shard/reads/read-gate.js';
import type { Reply, RespVersion } from '../protocol/reply.js';
import type { Subscriptions } from '../pubsub/subscriptions.js';
import type { ClientTracking, TrackedConnection } from '../tracking/client-tracking.js';
import type { Login } from './login.js';
import type { Monitor } from './monitors.js';
import type { ReplyMode } from './reply-mode.js';

/** The facts about a connection that exist only for CLIENT LIST and INFO. Times are monotonic. */
export interface ClientDetails {
  readonly connectedAtMs: number;
  lastInputAtMs: number;
  /** The name of the latest command, such as `get` or `client|list`. */
  lastCommand: string;
  /** True once the client has sent a command that may write. */
  hasWritten: boolean;
  libraryName: string;
  libraryVersion: string;
  /** True after CLIENT NO-EVICT ON. The flag is only reported, and exempts no client from a limit. */
  isNoEvict: boolean;
  /** True after CLIENT NO-TOUCH ON. The flag is only reported, because keys have no access time. */
  isNoTouch: boolean;
}

export function createClientDetails(nowMs: number): ClientDetails {
  return {
    connectedAtMs: nowMs,
    lastInputAtMs: nowMs,
    lastCommand: 'NULL',
    hasWritten: false,
    libraryName: '',
    libraryVersion: '',
    isNoEvict: false,
    isNoTouch: false,
  };
}

/** The memory that a connection holds for its commands and replies. */
export interface ClientBuffers {
  /** The memory of the input whose commands have not started. */
  readonly inputBytes: number;
  /** The number of replies that are not yet written to the socket. */
  readonly replies: number;
  /** The size of the replies that the client has not read. */
  readonly replyBytes: number;
}

/** The MULTI and WATCH state of a connection. */
export interface TransactionState {
  /** The commands that are queued since MULTI, or undefined outside a transaction. */
  readonly queueSize: { readonly commands: number; readonly bytes: number } | undefined;
  /** The number of watched keys. */
  readonly watchedCount: number;
  /** Handles MULTI, which starts queueing commands. */
  begin(): Reply;
  discard(): Reply;
  unwatch(): void;
  /** Discards the queued commands, and unwatches all keys. */
  reset(): void;
}

/** The state of a client's connection that commands may read and change. */
export interface ClientState {
  /** This promise is defined until the other nodes have the messages that the connection has published. */
  readonly messageDelivery?: Promise<unknown> | undefined;
  readonly isDisconnected: boolean;
  readonly id: number;
  /** The RESP version (2 or 3) that the client selected with HELLO. */
  version: RespVersion;
  /** The name that the client set with CLIENT SETNAME, or ''. */
  name: string;
  /** The database of the client's keys. It changes only while no other command is in flight. */
  database: number;
  /** True after READONLY, which lets followers serve the client's reads. */
  readsReplicas: boolean;
  /** The staleness bound set by CLIENT STALENESS. Reads must look it up through `findStaleLevel`. */
  staleLevel: StaleLevel | undefined;
  readonly subscriptions: Subscriptions;
  readonly tracking: ClientTracking;
  /** True if the connection closes after the pending replies are sent. */
  isClosing: boolean;
  readonly transaction: TransactionState;
  readonly login: Login;
  readonly socket: Socket;
  readonly replyMode: ReplyMode;
  readonly details: ClientDetails;
  /**
   * Aborts when the current blocking command must end, because of CLIENT UNBLOCK or a disconnect.
   */
  readonly unblockSignal: AbortSignal | undefined;
  /**
   * The reply that an aborted blocking command returns, unless the command has already popped an
   * element.
   */
  readonly unblockReply: Reply;
}

/** A connection as the commands of other connections see it. */
export interface ConnectedClient extends ClientState, Monitor {
  readonly isBlocked: boolean;
  readonly isMonitor: boolean;
  readonly buffers: ClientBuffers;
  /** Ends the blocking command. Resolves to true if the client received `reply`. */
  unblock(reply: Reply): Promise<boolean>;
  abortBlockedCommand(): void;
  readonly pushInvalidation: TrackedConnection['pushInvalidation'];
}
