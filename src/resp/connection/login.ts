/** Who a Redis client is: the user of its token, or of its certificate. */
import type { UserPermissions, AccessControl } from '../../auth/access.js';
import { Caller, CertificateExpired } from '../../auth/access.js';
import { toKvError } from '../../wire/status.js';
import type { Socket } from 'node:net';

/** Clients that know only a password send this name. */
const anyUser = 'default';

export class Login {
  /** A command was refused because the certificate has expired. Only a new connection can show a renewed one. */
  hasExpired = false;
  private readonly control: AccessControl | undefined;
  private readonly socket: Socket;
  private caller: Caller | undefined;
  private token: string | undefined;

  constructor(control: AccessControl | undefined, socket: Socket) {
    this.control = control;
    this.socket = socket;
  }

  /** False: every command is allowed, and there are no passwords. */
  get isNeeded(): boolean {
    return this.control?.isEnabled === true;
  }

  /** Undefined: may do everything. Throws KvError for an unknown client, also when its token was revoked. */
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

  /** The client has valid credentials, or needs none. */
  get isKnown(): boolean {
    const { control } = this;
    return control?.isEnabled !== true || this.callerAt(control).isAuthenticated(this.token);
  }

  private callerAt(control: AccessControl): Caller {
    return (this.caller ??= new Caller(control, () => control.identify(this.socket)));
  }

  /** Tells whether the token is that of this user. If not, the client stays who it was. */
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

  /** Name of the user. */
  get name(): string {
    return this.access()?.user ?? anyUser;
  }
}
