/**
 * The data model of role-based access control: roles, the users that have them, and their tokens. The
 * metadata group changes this data, and access.ts enforces it.
 */

export interface Role {
  readonly name: string;
  /** The readable key prefixes, in base64. An empty prefix covers all keys. */
  readonly read: readonly string[];
  /** The writable key prefixes, in base64. */
  readonly write: readonly string[];
  /** True if the role may read all data for a backup. */
  readonly backup: boolean;
  /** True if the role may administer the cluster, including its permissions. */
  readonly operate: boolean;
}

/** The role of a cluster's first user. The `init` command stores it, so it must not change. */
export const adminRole: Role = {
  name: 'admin',
  read: [''],
  write: [''],
  backup: true,
  operate: true,
};

export interface User {
  readonly name: string;
  readonly roles: readonly string[];
}

/** The stored form of a token. The secret has 256 random bits, so it cannot be guessed from its hash. */
export interface StoredToken {
  readonly id: string;
  readonly user: string;
  /** The SHA-256 of the whole token, in hexadecimal. */
  readonly hash: string;
  /** The expiry time in Unix milliseconds, or 0 if the token never expires. */
  readonly expiresAtMs: number;
}

/** All roles, users and tokens of a cluster. Each list is sorted by name. */
export interface Permissions {
  /** The map version at which the permissions last changed, or 0 if they never have. */
  readonly version: number;
  /** If false, access control is off and every caller may do everything. */
  readonly enabled: boolean;
  readonly roles: readonly Role[];
  readonly users: readonly User[];
  readonly tokens: readonly StoredToken[];
}

export const emptyPermissions: Permissions = {
  version: 0,
  enabled: false,
  roles: [],
  users: [],
  tokens: [],
};
