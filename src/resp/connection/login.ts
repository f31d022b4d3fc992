/**
 * The authentication state of a Redis connection. A client is identified by its AUTH token or by
 * its TLS certificate.
 */
import type { UserPermissions, AccessControl } from '../../auth/access.js';
import { Caller, CertificateExpired } from '../../auth/access.js';
import { toKvError } from '../../wire/status.js';
import type { Socket } from 'node:net';

/** Clients that are configured with only a password send this user name. */
const anyUser = 'default';

export class Login {
  /**
   * True if a command was rejected because the client's certificate expired. Only a new connection
   * can present a renewed certificate.
   */
  hasExpired = false;
  private readonly control: AccessControl | undefined;
  private readonly socket: Socket;
  private caller: Caller | undefined;
  private token: string | undefined;

  constructor(control: AccessControl | undefined, socket: Socket) {
    this.control = control;
    this.socket = socket;
  }

  /**
   * Returns whether access control is on. While it is off, every command is allowed and no password
   * is needed.
   */
  get isNeeded(): boolean {
    return this.control?.isEnabled === true;
  }

  /**
   * Returns the user's permissions, or undefined if the client may do everything. Throws KvError if
   * the client is not authenticated or its token was revoked.
   */
  access(): UserPermissions | undefined {
    const { control } = this;
    if (control?.isEnabled !== true) return undefined;
    this.hasExpired = false;
    try {
      return this.callerAt(control).access(this.token);
    } catch (error) {
      this.hasExpired = error instanceof CertificateExpired;
      throw error;
    }
  }

  /** Returns whether the client has valid credentials, or needs none. */
  get isKnown(): boolean {
    const { control } = this;
    return control?.isEnabled !== true || this.callerAt(control).isAuthenticated(this.token);
  }

  private callerAt(control: AccessControl): Caller {
    return (this.caller ??= new Caller(control, () => control.identify(this.socket)));
  }

  /**
   * Authenticates with a token. Returns false, and keeps the previous identity, if the token does
   * not belong to this user.
   */
  enter(user: string, token: string): boolean {
    const before = this.token;
    let isRight = false;
    this.token = token;
    try {
      const access = this.access();
      isRight = user === anyUser || access?.user === user;
    } catch (error) {
      if (toKvError(error).code !== 'KV_UNAUTHENTICATED') throw error;
    } finally {
      if (!isRight) this.token = before;
    }
    return isRight;
  }

  leave(): void {
    this.token = undefined;
  }

  get name(): string {
    return this.access()?.user ?? anyUser;
  }
}
