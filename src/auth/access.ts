/**
 * Authentication and role-based access control (RBAC). A request is checked once, on the node where it enters
 * the cluster. Nodes have all permissions, because a node that forwards a request has already checked it.
 */
import { createHash, timingSafeEqual } from 'node:crypto';
import type { Duplex } from 'node:stream';
import { KvError } from '../errors.js';
import type { ConnectionBudget } from './connection-budget.js';
import type { Identity } from './identity.js';
import { Prefixes } from './prefixes.js';
import type { Rights, StoredToken } from './rights.js';

/** A permission that a request can require. Only nodes have `node`. */
export type Right = 'read' | 'write' | 'backup' | 'operate' | 'node';

export interface AccessControlOptions {
  /** Returns the cluster's roles, users and tokens, or undefined if this node has not loaded them yet. */
  readonly rights: () => Rights | undefined;
  /** Returns false while this node is fetching a newer version of the permissions. */
  readonly isCurrent: () => boolean;
  /** Returns the identity in the client certificate of a connection. */
  readonly identityOf: (socket: Duplex) => Identity | undefined;
  readonly budget?: ConnectionBudget;
  readonly wallMs: () => number;
  readonly onRefused: (user: string, reason: string) => void;
}

/**
 * Thrown when a certificate expires during a connection. It is retryable, because a new connection may
 * succeed.
 */
export class CertificateExpired extends KvError {
  constructor() {
    super('the certificate of this connection has expired: connect again with a renewed one', {
      code: 'KV_UNAUTHENTICATED', outcome: 'notApplied', retryAfterMs: 25,
    });
  }
}

/** The permissions of one user at one version. The `require` methods throw KvError if one is missing. */
export class Access {
  readonly user: string;
  private readonly read: Prefixes;
  private readonly write: Prefixes;
  private readonly others: ReadonlySet<Right>;
  private readonly onRefused: AccessControlOptions['onRefused'];

  constructor(user: string, rights: Rights, onRefused: AccessControlOptions['onRefused']) {
    const names = rights.users.find(({ name }) => name === user)?.roles ?? [];
    const roles = rights.roles.filter(({ name }) => names.includes(name));
    const prefixes = (kind: 'read' | 'write'): Prefixes =>
      new Prefixes(roles.flatMap((role) => role[kind]).map((text) => Buffer.from(text, 'base64')));
    this.user = user;
    this.read = prefixes('read');
    this.write = prefixes('write');
    this.others = new Set(
      (['backup', 'operate'] as const).filter((right) => roles.some((role) => role[right])),
    );
    this.onRefused = onRefused;
  }

  /** Tells whether the user may read or write the key, or all keys with this prefix. */
  covers(right: 'read' | 'write', key: Uint8Array): boolean {
    return this[right].cover(key);
  }

  needKey(right: 'read' | 'write', key: Uint8Array): void {
    if (this[right].cover(key)) return;
    const name = key.byteLength === 0 ? 'all keys' : `'${shortText(key)}'`;
    throw this.refusal(`${right} ${name}`, `--${right} PREFIX`);
  }

  has(right: 'backup' | 'operate'): boolean {
    return this.others.has(right);
  }

  need(right: 'backup' | 'operate' | 'node'): void {
    if (this.others.has(right)) return;
    if (right === 'node') {
      this.onRefused(this.user, 'a call between nodes');
      throw forbidden('only nodes may make this call, by their certificate');
    }
    const what = right === 'backup' ? 'make backups' : 'change the cluster';
    throw this.refusal(what, `--${right}`);
  }

  private refusal(what: string, option: string): KvError {
    this.onRefused(this.user, what);
    return forbidden(
      `user '${this.user}' may not ${what}: one of the user's roles needs ${option} ` +
        '(quorate auth role set; name its other rights, too, as it replaces the whole role)',
    );
  }
}

/** Holds the access rules for all users. Each node has one instance. */
export class AccessControl {
  readonly options: AccessControlOptions;
  readonly identityOf: AccessControlOptions['identityOf'];
  /** The current rules, or undefined if access control is off. Each change creates a new object. */
  rules: Rules | undefined;

  constructor(options: AccessControlOptions) {
    this.options = options;
    this.identityOf = options.identityOf;
    this.follow();
  }

  get isOn(): boolean {
    return this.rules !== undefined;
  }

  /** Rebuilds the rules. Called when the permissions have changed. */
  follow(): void {
    const rights = this.options.rights();
    this.rules = rights?.enabled === false ? undefined : new Rules(rights, this.options);
    const { budget } = this.options;
    if (budget !== undefined) budget.isLoginNeeded = this.isOn;
  }
}

interface Found {
  /** The user's permissions, or undefined for a node, which has all of them. */
  readonly access: Access | undefined;
  readonly expiresAtMs: number;
}

class Rules {
  private readonly rights: Rights | undefined;
  private readonly options: AccessControlOptions;
  private readonly tokens: ReadonlyMap<string, StoredToken>;
  private readonly users = new Map<string, Access>();

  constructor(rights: Rights | undefined, options: AccessControlOptions) {
    this.rights = rights;
    this.options = options;
    this.tokens = new Map(rights?.tokens.map((token) => [token.id, token]));
  }

  /** Authenticates a caller, or throws KvError. A token takes precedence over even a node's certificate. */
  find(identity: Identity | undefined, token: string | undefined): Found {
    if (token !== undefined) return this.ofToken(token);
    if (identity === undefined) {
      this.checkKnown();
      this.options.onRefused('', 'a call without a token or certificate');
      throw unauthenticated('this cluster wants to know who calls: send a token or a certificate');
    }
    if (identity.kind === 'rejected') {
      this.checkKnown();
      const problem = `the certificate was refused, because ${identity.reason}`;
      this.options.onRefused('', problem);
      throw unauthenticated(problem);
    }
    const { expiresAtMs = Infinity } = identity;
    const user = identity.kind === 'user' ? identity.name : undefined;
    if (expiresAtMs <= this.options.wallMs()) {
      this.options.onRefused(user ?? '', 'the certificate has expired');
      throw new CertificateExpired();
    }
    return { access: user === undefined ? undefined : this.ofUser(user), expiresAtMs };
  }

  private ofToken(text: string): Found {
    const { wallMs, onRefused } = this.options;
    const [, id = ''] = /^qt-([a-z0-9]+)-/.exec(text) ?? [];
    const token = this.tokens.get(id);
    const isRight = token !== undefined && timingSafeEqual(hashOf(text), bytesOf(token.hash));
    if (isRight && (token.expiresAtMs === 0 || token.expiresAtMs > wallMs()))
      return { access: this.ofUser(token.user), expiresAtMs: token.expiresAtMs || Infinity };
    if (!isRight) this.checkKnown();
    onRefused('', isRight ? `token ${id} has expired` : 'an unknown token');
    throw unauthenticated(
      `${isRight ? 'the token has expired' : 'the token is unknown, or was revoked'}: make a new one ` +
        '(quorate auth token add USER)',
    );
  }

  private ofUser(name: string): Access {
    const known = this.users.get(name);
    if (known !== undefined) return known;
    const { rights, options } = this;
    if (rights?.users.some((user) => user.name === name) !== true) {
      this.checkKnown();
      options.onRefused(name, 'an unknown user');
      throw unauthenticated(
        `there is no user '${name}': add it (quorate auth user add ${name} --role ROLE)`,
      );
    }
    const access = new Access(name, rights, options.onRefused);
    this.users.set(name, access);
    return access;
  }

  /**
   * Throws a retryable error while the permissions are outdated, because the update may add the user or
   * token.
   */
  private checkKnown(): void {
    if (this.rights !== undefined && this.options.isCurrent()) return;
    throw new KvError('this node does not know the newest rights of users yet: try again', {
      code: 'KV_UNAVAILABLE', outcome: 'notApplied', retryAfterMs: 200,
    });
  }
}

/** The client of one connection or stream. It caches the result of the last authentication. */
export class Caller {
  private readonly control: AccessControl;
  /** Reads the identity from the certificate. This costs 50 us, so the result is cached. */
  private readonly identify: () => Identity | undefined;
  private identity: { readonly is: Identity | undefined } | undefined;
  private rules: Rules | undefined;
  private token: string | undefined;
  private found: Found = { access: undefined, expiresAtMs: 0 };

  constructor(control: AccessControl, identify: () => Identity | undefined) {
    this.control = control;
    this.identify = identify;
  }

  /**
   * Authenticates the caller and returns its permissions, or undefined if it is a node or access control is
   * off. `token` may be a whole `authorization` header. Throws KvError if authentication fails.
   */
  access(token?: string): Access | undefined {
    const { rules } = this.control;
    if (rules === undefined) return undefined;
    const isSame = rules === this.rules && token === this.token;
    if (!isSame || this.found.expiresAtMs <= this.control.options.wallMs()) {
      this.rules = undefined;
      this.found = rules.find(this.who(), tokenIn(token));
      this.rules = rules;
      this.token = token;
    }
    return this.found.access;
  }

  /** Returns true if the caller can be authenticated. A caller without credentials is not logged as denied. */
  isKnown(token: string | undefined): boolean {
    if (token === undefined && (this.who()?.kind ?? 'rejected') === 'rejected') return false;
    try {
      this.access(token);
      return true;
    } catch (error) {
      if (error instanceof KvError) return false;
      throw error;
    }
  }

  who(): Identity | undefined {
    this.identity ??= { is: this.identify() };
    return this.identity.is;
  }
}

/**
 * Extracts the token from an `authorization` header. Browsers send it as the password of basic
 * authentication.
 */
function tokenIn(header: string | undefined): string | undefined {
  const [, scheme = '', value = ''] = /^(Bearer|Basic) +(\S+) *$/i.exec(header ?? '') ?? [];
  if (scheme.toLowerCase() !== 'basic') return value === '' ? header : value;
  const text = Buffer.from(value, 'base64').toString();
  return text.slice(text.indexOf(':') + 1);
}

/** Returns the SHA-256 of a token, which the cluster stores instead of the token itself. */
export function hashOf(token: string): Buffer {
  return createHash('sha256').update(token).digest();
}

const bytesOf = (hash: string): Buffer => Buffer.from(hash, 'hex');

function shortText(key: Uint8Array): string {
  const text = Buffer.from(key.subarray(0, 64)).toString();
  return key.byteLength > 64 ? `${text}...` : text;
}

function forbidden(message: string): KvError {
  return new KvError(message, { code: 'KV_FORBIDDEN', outcome: 'notApplied' });
}

function unauthenticated(message: string): KvError {
  return new KvError(message, { code: 'KV_UNAUTHENTICATED', outcome: 'notApplied' });
}
