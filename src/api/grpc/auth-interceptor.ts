/**
 * Authenticates and authorizes the gRPC calls of one connection. Every call passes through the
 * interceptor, which rejects calls meant for another cluster and callers who lack permission for
 * the method.
 */
import type { Socket } from 'node:net';
import { Caller, CertificateExpired, type UserPermissions } from '../../auth/access.js';
import type { Cancel } from '../../runtime/clock.js';
import { authorizeRpc, isPublicRpc } from '../../router/admission/rpc-permissions.js';
import { findClusterMismatch } from '../../router/admission/cluster-guard.js';
import type { RpcEnvironment } from '../../router/calls/unary.js';

export interface IncomingCall {
  readonly path: string;
  /** The cluster identity that the caller expects, if it sent one. */
  readonly cluster: string | undefined;
  /** The value of the `authorization` header. */
  readonly authorization: string | undefined;
}

export interface ClosableConnection {
  /** Sends GOAWAY, so that the client opens a new connection for further calls. */
  sendGoaway(): void;
  destroy(): void;
  /** Returns true if replies are backed up because the client does not read its socket. */
  isCongested(): boolean;
}

/**
 * How long in-flight calls may continue after a connection's certificate has been rejected or has
 * expired.
 */
const invalidCertificateGraceMs = 5000;

/**
 * The interval between congestion checks of an unauthenticated connection. Two consecutive
 * congested checks close the connection.
 */
export const congestionCheckIntervalMs = 1000;

export class AuthInterceptor {
  private readonly environment: RpcEnvironment;
  private readonly caller: Caller | undefined;
  private readonly socket: Socket;
  private readonly connection: ClosableConnection;
  private isProtectedFromEviction = false;
  private isClosing = false;
  private hasLoggedIn = false;
  private stopCongestionCheck: Cancel | undefined;

  constructor(terms: RpcEnvironment, socket: Socket, connection: ClosableConnection) {
    const { accessControl } = terms;
    this.environment = terms;
    this.socket = socket;
    this.connection = connection;
    this.caller = accessControl && Caller.fromSocket(accessControl, socket);
    // A valid certificate already authenticates the client, so protect the connection from eviction
    // even before its first call.
    if (this.caller?.needsCredentials === true && this.caller.isAuthenticated(undefined))
      this.markAuthenticated();
  }

  /**
   * Authorizes a call and returns the caller's permissions, or undefined if the caller is
   * unrestricted. Throws KvError if the call is denied.
   */
  authorize({ path, cluster, authorization }: IncomingCall): UserPermissions | undefined {
    if (!this.hasLoggedIn && this.caller?.needsCredentials === true)
      this.stopCongestionCheck ??= this.watchCongestion();
    const clusterError =
      cluster === undefined
        ? undefined
        : findClusterMismatch(cluster, this.environment.cluster?.());
    if (clusterError !== undefined) throw clusterError;
    if (this.caller === undefined || isPublicRpc(path)) return undefined;
    const access = this.authenticate(this.caller, authorization);
    if (access !== undefined) authorizeRpc(access, path);
    return access;
  }

  private authenticate(
    caller: Caller,
    authorization: string | undefined,
  ): UserPermissions | undefined {
    try {
      const access = caller.access(authorization);
      if (!this.isProtectedFromEviction) this.markAuthenticated();
      return access;
    } catch (error) {
      const isRejected = authorization === undefined && caller.getIdentity()?.kind === 'rejected';
      if (isRejected || error instanceof CertificateExpired) this.forceReconnect();
      throw error;
    }
  }

  /**
   * Marks the connection as authenticated, which protects it from eviction when the node has too
   * many connections. If clients have used up their share of the connection limit, the connection
   * is still served but stays evictable.
   */
  private markAuthenticated(): void {
    this.hasLoggedIn = true;
    this.stopCongestionCheck?.();
    const holder = this.caller?.getIdentity()?.kind === 'node' ? 'node' : 'client';
    const budget = this.environment.accessControl?.options.budget;
    this.isProtectedFromEviction = budget?.admit(this.socket, holder) ?? true;
  }

  /**
   * Closes the connection if its client stops reading, because the unsent error replies would use
   * memory without limit.
   */
  private watchCongestion(): Cancel {
    let wasCongested = false;
    const stop = this.environment.clock.every(congestionCheckIntervalMs, () => {
      const isCongested = this.connection.isCongested();
      if (wasCongested && isCongested) this.connection.destroy();
      wasCongested = isCongested;
    });
    this.socket.once('close', stop);
    return stop;
  }

  /**
   * Sends GOAWAY and closes the connection after a grace period, even if streams remain open. A
   * client can present a renewed certificate only on a new connection.
   */
  private forceReconnect(): void {
    if (this.isClosing) return;
    this.isClosing = true;
    this.connection.sendGoaway();
    const cancel = this.environment.clock.after(invalidCertificateGraceMs, () => {
      this.connection.destroy();
    });
    this.socket.once('close', cancel);
  }

  /**
   * Returns true if a call was allowed without valid credentials although the cluster requires
   * them. This applies only to health and reflection calls.
   */
  isAnonymous({ path, authorization }: IncomingCall): boolean {
    const { caller } = this;
    if (caller?.needsCredentials !== true || !isPublicRpc(path)) return false;
    return !caller.isAuthenticated(authorization);
  }
}
