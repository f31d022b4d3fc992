/**
 * The authentication state of a Redis connection. A client is identified by its AUTH token or by
 * its TLS certificate.
 */
import type { UserPermissions, AccessControl } from '../../auth/access.js';
import { Caller, CertificateExpired, CertificateRequired } from '../../auth/access.js';
import { KvError } from '../../runtime/errors.js';
import { toKvError } from '../../wire/status.js';
import type { Socket } from 'node:net';

/** Clients that are configured with only a password send this user name. */
export const defaultUserName = 'default';

export class Login {
  /**
   * True if a command was rejected because the client's certificate expired. Only a new connection
   * can present a renewed certificate.
   */
  hasCertificateExpired = false;
  /**
   * The user of the latest successful authentication. It is undefined before that, for a node
   * certificate, and while access control is off.
   */
  user: string | undefined;
  private readonly accessControl: AccessControl;
  private readonly caller: Caller;
  private token: string | undefined;

  constructor(control: AccessControl, socket: Socket) {
    this.accessControl = control;
    this.caller = Caller.fromSocket(control, socket);
  }

  /** Returns whether the client needs a token or certificate. If not, every command is allowed. */
  get isRequired(): boolean {
    return this.caller.needsCredentials;
  }

  /** Returns whether access control is on. While it is off, the node checks no password. */
  get acceptsPasswords(): boolean {
    return this.accessControl.isEnabled;
  }

  /** Returns the error of a client that no password can help, because it needs a certificate. */
  findMissingCertificate(): CertificateRequired | undefined {
    if (this.acceptsPasswords) return undefined;
    try {
      this.getPermissions();
      return undefined;
    } catch (error) {
      if (!(error instanceof KvError)) throw error;
      return error instanceof CertificateRequired ? error : undefined;
    }
  }

  /**
   * Returns the user's permissions, or undefined if the client may do everything. Throws KvError if
   * the client is not authenticated or its token was revoked.
   */
  getPermissions(): UserPermissions | undefined {
    if (!this.isRequired) return undefined;
    this.hasCertificateExpired = false;
    try {
      const access = this.caller.access(this.token);
      this.user = access?.user;
      return access;
    } catch (error) {
      this.hasCertificateExpired = error instanceof CertificateExpired;
      throw error;
    }
  }

  /** Returns whether the client has valid credentials, or needs none. */
  get isAuthenticated(): boolean {
    return !this.isRequired || this.caller.isAuthenticated(this.token);
  }

  /** Returns whether the node refuses all users for now, because it lacks the current permissions. */
  get arePermissionsUnknown(): boolean {
    return this.accessControl.options.permissions() === undefined;
  }

  /** Returns whether the client may read a stored key now. It may not if its token was revoked. */
  mayRead(key: Uint8Array): boolean {
    return this.isAuthenticated && this.getPermissions()?.covers('read', key) !== false;
  }

  /**
   * Authenticates with a token. Returns false, and keeps the previous identity, if the token does
   * not belong to this user.
   */
  authenticate(user: string, token: string): boolean {
    const previous = [this.token, this.user] as const;
    let isValid = false;
    this.token = token;
    try {
      const access = this.getPermissions();
      isValid = user === defaultUserName || access?.user === user;
    } catch (error) {
      if (error instanceof CertificateRequired || toKvError(error).code !== 'KV_UNAUTHENTICATED')
        throw error;
    } finally {
      if (!isValid) [this.token, this.user] = previous;
    }
    return isValid;
  }

  logOut(): void {
    this.token = undefined;
    this.user = undefined;
  }

  /**
   * Returns a test of whether this client may see a user's connections and slow commands. Operators
   * see those of all users, and others only their own.
   */
  createOwnerFilter(): (owner: string | undefined) => boolean {
    const visible = this.findVisibleOwner();
    return (owner) => visible === undefined || owner === visible;
  }

  /** Returns the only user whose connections this client may see, or undefined if it may see all. */
  findVisibleOwner(): string | undefined {
    const access = this.getPermissions();
    return access === undefined || access.has('operate') ? undefined : access.user;
  }

  get userName(): string {
    return this.getPermissions()?.user ?? defaultUserName;
  }
}
