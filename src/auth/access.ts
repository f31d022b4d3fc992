/**
 * Authentication and role-based access control (RBAC). A request is checked once, on the node where it enters
 * the cluster. Nodes have all permissions, because a node that forwards a request has already checked it.
 * Only the calls of a script are checked where they execute, against the `KeyGrant` that travels with it.
 *
 * While access control is off, there are no permissions to check. A caller on another machine then needs a
 * certificate of the cluster's CA, unless the node runs with `--insecure`.
 */
import { createHash, timingSafeEqual } from 'node:crypto';
import type { Socket } from 'node:net';
import type { Duplex } from 'node:stream';
import { isLoopbackHost, readSocketHost } from '../config/address.js';
import { KvError, notAppliedError, unavailableError } from '../runtime/errors.js';
import type { ConnectionBudget } from './connection-budget.js';
import type { Identity } from './identity.js';
import { PrefixSet } from './prefix-set.js';
import { adminRole, type Permissions, type StoredToken } from './permissions.js';

/** A permission that a request can require. Only nodes have `node`. */
export type Permission = 'read' | 'write' | 'backup' | 'operate' | 'node';

export interface AccessControlOptions {
  /** Returns the cluster's roles, users and tokens, or undefined if this node has no usable copy. */
  readonly permissions: () => Permissions | undefined;
  /** Returns false while this node is fetching a newer version of the permissions. */
  readonly isCurrent: () => boolean;
  /** Returns the identity in the client certificate of a connection. */
  readonly identify: (socket: Duplex) => Identity | undefined;
  /** The option `--insecure`: while access control is off, callers on other machines need no certificate. */
  readonly isInsecure: boolean;
  /** The node's connection limiter, which is told whether logins are required. */
  readonly budget?: ConnectionBudget;
  /** Returns the current time in Unix milliseconds. */
  readonly wallMs: () => number;
  readonly onDenied: (user: string, reason: string) => void;
}

/**
 * Thrown when a certificate expires during a connection. It is retryable, because a new connection may
 * succeed.
 */
export class CertificateExpired extends KvError {
  constructor() {
    super('the certificate of this connection has expired: connect again with a renewed one', {
      code: 'KV_UNAUTHENTICATED',
      outcome: 'notApplied',
      retryAfterMs: 25,
    });
  }
}

/** Thrown while access control is off, if a caller on another machine has no valid certificate. */
export class CertificateRequired extends KvError {
  constructor(identity: Identity | undefined) {
    const refusal =
      identity?.kind === 'rejected'
        ? `the certificate was refused, because ${identity.reason}. `
        : '';
    super(
      `${refusal}While access control is off, this node serves other machines only if they have a certificate of ` +
        'its CA: use one (quorate cert user NAME), connect through 127.0.0.1, run quorate auth enable, or ' +
        'start the nodes with QUORATE_INSECURE=true',
      { code: 'KV_UNAUTHENTICATED', outcome: 'notApplied' },
    );
  }
}

/** A user's key prefixes, as the node that authenticated the user sends them with a script. */
export interface KeyGrant {
  readonly user: string;
  readonly read: readonly Uint8Array[];
  readonly write: readonly Uint8Array[];
}

/** The permissions of one user at one version. The `require` methods throw KvError if one is missing. */
export class UserPermissions {
  readonly user: string;
  /** The key prefixes that the user may read, in base64 and as a set. */
  readonly readablePrefixes: readonly string[];
  readonly grant: KeyGrant;
  private readonly read: PrefixSet;
  /** The key prefixes that the user may write. */
  private readonly write: PrefixSet;
  private readonly globalPermissions: ReadonlySet<Permission>;
  private readonly onDenied: AccessControlOptions['onDenied'];

  constructor(
    user: string,
    permissions: Pick<Permissions, 'users' | 'roles'>,
    onDenied: AccessControlOptions['onDenied'],
  ) {
    const names = permissions.users.find(({ name }) => name === user)?.roles ?? [];
    const roles = permissions.roles.filter(({ name }) => names.includes(name));
    const prefixes = (kind: 'read' | 'write'): Buffer[] =>
      roles.flatMap((role) => role[kind]).map((text) => Buffer.from(text, 'base64'));
    this.grant = { user, read: prefixes('read'), write: prefixes('write') };
    this.user = user;
    this.readablePrefixes = [...new Set(roles.flatMap((role) => role.read))];
    this.read = new PrefixSet(this.grant.read);
    this.write = new PrefixSet(this.grant.write);
    this.globalPermissions = new Set(
      (['backup', 'operate'] as const).filter((permission) =>
        roles.some((role) => role[permission]),
      ),
    );
    this.onDenied = onDenied;
  }

  /** Rebuilds the key permissions that another node has forwarded. */
  static fromGrant(
    { user, read, write }: KeyGrant,
    onDenied: AccessControlOptions['onDenied'],
  ): UserPermissions {
    if ([read, write].every((prefixes) => prefixes.some(({ length }) => length === 0)))
      return allPermissions;
    const encode = (prefix: Uint8Array): string => Buffer.from(prefix).toString('base64');
    const role = {
      name: user,
      read: read.map(encode),
      write: write.map(encode),
      backup: false,
      operate: false,
    };
    return new UserPermissions(
      user,
      { users: [{ name: user, roles: [user] }], roles: [role] },
      onDenied,
    );
  }

  /** Tells whether the user may read or write the key, or all keys with this prefix. */
  covers(permission: 'read' | 'write', key: Uint8Array): boolean {
    return this[permission].covers(key);
  }

  requireKey(permission: 'read' | 'write', key: Uint8Array): void {
    if (this[permission].covers(key)) return;
    const name = key.byteLength === 0 ? 'all keys' : `'${abbreviateKey(key)}'`;
    throw this.reportDenial(`${permission} ${name}`, `--${permission} PREFIX`);
  }

  has(permission: 'backup' | 'operate'): boolean {
    return this.globalPermissions.has(permission);
  }

  require(permission: 'backup' | 'operate' | 'node'): void {
    if (this.globalPermissions.has(permission)) return;
    if (permission === 'node') {
      this.onDenied(this.user, 'a call between nodes');
      throw forbiddenError('this RPC requires a node certificate');
    }
    const action = permission === 'backup' ? 'make backups' : 'change the cluster';
    throw this.reportDenial(action, `--${permission}`);
  }

  private reportDenial(action: string, option: string): KvError {
    this.onDenied(this.user, action);
    return forbiddenError(
      `user '${this.user}' may not ${action}: one of the user's roles needs ${option} ` +
        '(quorate auth role set; it replaces the whole role, so list the other permissions too)',
    );
  }
}

/** The permissions of a caller that nothing restricts, for example while access control is off. */
export const allPermissions = new UserPermissions(
  '',
  { users: [{ name: '', roles: [adminRole.name] }], roles: [adminRole] },
  () => undefined,
);

/** Holds the access rules for all users. Each node has one instance. */
export class AccessControl {
  readonly options: AccessControlOptions;
  readonly identify: AccessControlOptions['identify'];
  /** The current rules, or undefined if access control is off. Each change creates a new object. */
  rules: AccessRules | undefined;

  constructor(options: AccessControlOptions) {
    this.options = options;
    this.identify = options.identify;
    this.reload();
  }

  get isEnabled(): boolean {
    return this.rules !== undefined;
  }

  /** Tells whether a connection is served without credentials while access control is off. */
  trustsAddress(socket: Pick<Socket, 'remoteAddress' | 'localAddress'>): boolean {
    return this.options.isInsecure || isLoopbackHost(readSocketHost(socket) ?? '');
  }

  /** Admits a caller from an untrusted address while access control is off, or throws KvError. */
  requireCertificate(identity: Identity | undefined): void {
    const { isCurrent, onDenied, wallMs } = this.options;
    if (identity === undefined || identity.kind === 'rejected') {
      // The newer permissions may turn access control on, and so admit the caller's token.
      if (!isCurrent()) throw outdatedPermissionsError();
      onDenied(
        '',
        'a call from another machine without a certificate, while access control is off',
      );
      throw new CertificateRequired(identity);
    }
    if ((identity.expiresAtMs ?? Infinity) > wallMs()) return;
    onDenied(identity.kind === 'user' ? identity.name : '', 'the certificate has expired');
    throw new CertificateExpired();
  }

  /** Rebuilds the rules. Called when the permissions have changed. */
  reload(): void {
    const permissions = this.options.permissions();
    this.rules =
      permissions?.enabled === false ? undefined : new AccessRules(permissions, this.options);
    const { budget } = this.options;
    if (budget !== undefined)
      budget.needsLogin = (socket) => this.isEnabled || !this.trustsAddress(socket);
  }
}

interface Authentication {
  /** The user's permissions, or undefined for a node, which has all of them. */
  readonly access: UserPermissions | undefined;
  readonly expiresAtMs: number;
}

class AccessRules {
  private readonly permissions: Permissions | undefined;
  private readonly options: AccessControlOptions;
  private readonly tokensById: ReadonlyMap<string, StoredToken>;
  private readonly permissionsByUser = new Map<string, UserPermissions>();

  constructor(permissions: Permissions | undefined, options: AccessControlOptions) {
    this.permissions = permissions;
    this.options = options;
    this.tokensById = new Map(permissions?.tokens.map((token) => [token.id, token]));
  }

  /** Authenticates a caller, or throws KvError. A token takes precedence over even a node's certificate. */
  authenticate(identity: Identity | undefined, token: string | undefined): Authentication {
    if (token !== undefined) return this.authenticateToken(token);
    if (identity === undefined) {
      this.assertUpToDate();
      this.options.onDenied('', 'a call without a token or certificate');
      throw unauthenticatedError('authentication required: send a token or a client certificate');
    }
    if (identity.kind === 'rejected') {
      this.assertUpToDate();
      const problem = `the certificate was refused, because ${identity.reason}`;
      this.options.onDenied('', problem);
      throw unauthenticatedError(problem);
    }
    const { expiresAtMs = Infinity } = identity;
    const user = identity.kind === 'user' ? identity.name : undefined;
    if (expiresAtMs <= this.options.wallMs()) {
      this.options.onDenied(user ?? '', 'the certificate has expired');
      throw new CertificateExpired();
    }
    return { access: user === undefined ? undefined : this.getUserPermissions(user), expiresAtMs };
  }

  private authenticateToken(text: string): Authentication {
    const { wallMs, onDenied } = this.options;
    const [, id = ''] = /^qt-([a-z0-9]+)-/.exec(text) ?? [];
    const token = this.tokensById.get(id);
    const isValid = token !== undefined && timingSafeEqual(hashToken(text), decodeHash(token.hash));
    if (isValid && (token.expiresAtMs === 0 || token.expiresAtMs > wallMs()))
      return {
        access: this.getUserPermissions(token.user),
        expiresAtMs: token.expiresAtMs || Infinity,
      };
    if (!isValid) this.assertUpToDate();
    onDenied('', isValid ? `token ${id} has expired` : 'an unknown token');
    throw unauthenticatedError(
      `${isValid ? 'the token has expired' : 'the token is unknown, or was revoked'}: make a new one ` +
        '(quorate auth token add USER)',
    );
  }

  private getUserPermissions(name: string): UserPermissions {
    const known = this.permissionsByUser.get(name);
    if (known !== undefined) return known;
    const { permissions, options } = this;
    if (permissions?.users.some((user) => user.name === name) !== true) {
      this.assertUpToDate();
      options.onDenied(name, 'an unknown user');
      throw unauthenticatedError(
        `there is no user '${name}': add it (quorate auth user add ${name} --role ROLE)`,
      );
    }
    const access = new UserPermissions(name, permissions, options.onDenied);
    this.permissionsByUser.set(name, access);
    return access;
  }

  /**
   * Throws a retryable error while the permissions are outdated, because the update may add the user or
   * token.
   */
  private assertUpToDate(): void {
    if (this.permissions !== undefined && this.options.isCurrent()) return;
    throw outdatedPermissionsError();
  }
}

/** The client of one connection or stream. It caches the result of the last authentication. */
export class Caller {
  private readonly accessControl: AccessControl;
  /** Reads the identity from the certificate. This costs 50 us, so the result is cached. */
  private readonly identify: () => Identity | undefined;
  private readonly hasTrustedAddress: boolean;
  private cachedIdentity: { readonly is: Identity | undefined } | undefined;
  private lastRules: AccessRules | undefined;
  private lastToken: string | undefined;
  private authentication: Authentication = { access: undefined, expiresAtMs: 0 };

  /** `hasTrustedAddress` is the result of `AccessControl.trustsAddress` for the caller's connection. */
  constructor(
    control: AccessControl,
    identify: () => Identity | undefined,
    hasTrustedAddress = false,
  ) {
    this.accessControl = control;
    this.identify = identify;
    this.hasTrustedAddress = hasTrustedAddress;
  }

  static fromSocket(control: AccessControl, socket: Socket): Caller {
    return new Caller(control, () => control.identify(socket), control.trustsAddress(socket));
  }

  /** False if the caller may do everything without a token or certificate. */
  get needsCredentials(): boolean {
    return !this.hasTrustedAddress || this.accessControl.isEnabled;
  }

  /**
   * Authenticates the caller and returns its permissions, or undefined if it is a node or access control is
   * off. `token` may be a whole `authorization` header. Throws KvError if authentication fails.
   */
  access(token?: string): UserPermissions | undefined {
    const { rules } = this.accessControl;
    if (rules === undefined) {
      if (!this.hasTrustedAddress) this.accessControl.requireCertificate(this.getIdentity());
      return undefined;
    }
    const isSame = rules === this.lastRules && token === this.lastToken;
    if (!isSame || this.authentication.expiresAtMs <= this.accessControl.options.wallMs()) {
      this.lastRules = undefined;
      this.authentication = rules.authenticate(this.getIdentity(), parseAuthorizationHeader(token));
      this.lastRules = rules;
      this.lastToken = token;
    }
    return this.authentication.access;
  }

  /** Returns true if the caller can be authenticated. A caller without credentials is not logged as denied. */
  isAuthenticated(token: string | undefined): boolean {
    if (token === undefined && (this.getIdentity()?.kind ?? 'rejected') === 'rejected')
      return false;
    try {
      this.access(token);
      return true;
    } catch (error) {
      if (error instanceof KvError) return false;
      throw error;
    }
  }

  getIdentity(): Identity | undefined {
    this.cachedIdentity ??= { is: this.identify() };
    return this.cachedIdentity.is;
  }
}

/**
 * Extracts the token from an `authorization` header. Browsers send it as the password of basic
 * authentication.
 */
function parseAuthorizationHeader(header: string | undefined): string | undefined {
  const [, scheme = '', value = ''] = /^(Bearer|Basic) +(\S+) *$/i.exec(header ?? '') ?? [];
  if (scheme.toLowerCase() !== 'basic') return value === '' ? header : value;
  const text = Buffer.from(value, 'base64').toString();
  return text.slice(text.indexOf(':') + 1);
}

/** Returns the SHA-256 of a token, which the cluster stores instead of the token itself. */
export function hashToken(token: string): Buffer {
  return createHash('sha256').update(token).digest();
}

const decodeHash = (hash: string): Buffer => Buffer.from(hash, 'hex');

function abbreviateKey(key: Uint8Array): string {
  const text = Buffer.from(key.subarray(0, 64)).toString();
  return key.byteLength > 64 ? `${text}...` : text;
}

function outdatedPermissionsError(): KvError {
  return unavailableError('this node has not loaded the latest permissions yet: try again', {
    retryAfterMs: 200,
  });
}

function forbiddenError(message: string): KvError {
  return notAppliedError('KV_FORBIDDEN', message);
}

function unauthenticatedError(message: string): KvError {
  return notAppliedError('KV_UNAUTHENTICATED', message);
}
