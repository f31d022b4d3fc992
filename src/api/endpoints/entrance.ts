/**
 * Where calls enter the node, one for each connection: refuses those for another cluster, and callers without the
 * right to the call.
 */
import type { Socket } from 'node:net';
import { Caller, CertificateExpired, type UserPermissions } from '../../auth/access.js';
import type { Identity } from '../../auth/identity.js';
import type { Cancel } from '../../observe/clock.js';
import { authorizeRpc, isPublicRpc } from '../../router/rpc-permissions.js';
import { findClusterMismatch } from '../../router/cluster-guard.js';
import type { RpcEnvironment } from '../../router/unary.js';

/** Tells the grpc-js server inside this process who is at the other end. What a client sends by this name is dropped. */
export const identityHeader = 'x-quorate-identity';

export interface Arrival {
  readonly path: string;
  /** Cluster that the caller names. */
  readonly cluster: string | undefined;
  /** The header `authorization`. */
  readonly authorization: string | undefined;
}

export interface ClosableConnection {
  /** Sends GOAWAY: the client makes its next calls on a new connection. */
  leave(): void;
  destroy(): void;
  /** Replies wait because the client does not read its socket. */
  isCongested(): boolean;
}

/** After the certificate of a connection was refused, its calls in flight have so long to end. */
const expiredGraceMs = 5000;

/** A connection without a login is closed when two looks in a row, so far apart, find it congested, ms. */
export const congestionLookMs = 1000;

export class Entrance {
  private readonly terms: RpcEnvironment;
  private readonly caller: Caller | undefined;
  private readonly socket: Socket;
  private readonly connection: ClosableConnection;
  private isAdmitted = false;
  private isLeaving = false;
  private hasLoggedIn = false;
  private stopLooking: Cancel | undefined;

  constructor(terms: RpcEnvironment, socket: Socket, connection: ClosableConnection) {
    const { accessControl } = terms;
    this.terms = terms;
    this.socket = socket;
    this.connection = connection;
    this.caller = accessControl && new Caller(accessControl, () => accessControl.identify(socket));
    // A certificate is a login, so its holder keeps its connection also before its first call.
    if (accessControl?.isEnabled === true && this.caller?.isAuthenticated(undefined) === true)
      this.admit();
  }

  /** Undefined: the caller may do everything. Throws KvError for a call that is refused. */
  enter({ path, cluster, authorization }: Arrival): UserPermissions | undefined {
    if (!this.hasLoggedIn && this.terms.accessControl?.isEnabled === true)
      this.stopLooking ??= this.watchCongestion();
    const foreign =
      cluster === undefined ? undefined : findClusterMismatch(cluster, this.terms.cluster?.());
    if (foreign !== undefined) throw foreign;
    if (this.caller === undefined || isPublicRpc(path)) return undefined;
    const access = this.logIn(this.caller, authorization);
    if (access !== undefined) authorizeRpc(access, path);
    return access;
  }

  private logIn(caller: Caller, authorization: string | undefined): UserPermissions | undefined {
    try {
      const access = caller.access(authorization);
      if (!this.isAdmitted) this.admit();
      return access;
    } catch (error) {
      const isRejected = authorization === undefined && caller.getIdentity()?.kind === 'rejected';
      if (isRejected || error instanceof CertificateExpired) this.leave();
      throw error;
    }
  }

  /** Beyond the clients' share of the budget calls are served, but the connection can be evicted. */
  private admit(): void {
    this.hasLoggedIn = true;
    this.stopLooking?.();
    const holder = this.caller?.getIdentity()?.kind === 'node' ? 'node' : 'client';
    const budget = this.terms.accessControl?.options.budget;
    this.isAdmitted = budget?.admit(this.socket, holder) ?? true;
  }

  /** Refusals take memory until they have left, and no budget counts them. */
  private watchCongestion(): Cancel {
    let wasCongested = false;
    const stop = this.terms.clock.every(congestionLookMs, () => {
      const isCongested = this.connection.isCongested();
      if (wasCongested && isCongested) this.connection.destroy();
      wasCongested = isCongested;
    });
    this.socket.once('close', stop);
    return stop;
  }

  /** Only a new connection can show a renewed certificate. A client that keeps a stream open is made to open one, too. */
  private leave(): void {
    if (this.isLeaving) return;
    this.isLeaving = true;
    this.connection.leave();
    const cancel = this.terms.clock.after(expiredGraceMs, () => {
      this.connection.destroy();
    });
    this.socket.once('close', cancel);
  }

  /** Tells whether a call that `enter` has let in comes without the login that the cluster requires. */
  isAnonymous({ path, authorization }: Arrival): boolean {
    const { caller, terms } = this;
    if (caller === undefined || terms.accessControl?.isEnabled !== true || !isPublicRpc(path))
      return false;
    return !caller.isAuthenticated(authorization);
  }

  /** For `identityHeader`. */
  get identity(): string {
    return textOf(this.caller?.getIdentity());
  }
}

function textOf(identity: Identity | undefined): string {
  if (identity === undefined || identity.kind === 'rejected') return '';
  const name = identity.kind === 'user' ? identity.name : '';
  return `${identity.kind}:${identity.expiresAtMs ?? Infinity}:${name}`;
}

export function identityIn(text: string | undefined): Identity | undefined {
  const [kind, expires, name = ''] = text?.split(':') ?? [];
  const expiresAtMs = Number(expires);
  if (kind === 'node') return { kind, expiresAtMs };
  return kind === 'user' ? { kind, name, expiresAtMs } : undefined;
}
