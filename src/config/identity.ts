/**
 * Manages identity.json, which binds a data directory to one cluster and one node.
 *
 * The file holds the cluster id, the node id and a random directory id, and is synced before the
 * node sends its first message. It also records the directory id of each peer. If node 2
 * returns with a wiped disk, its directory id has changed and its peers reject it, so it cannot
 * vote twice in one term.
 */
import { randomBytes } from 'node:crypto';
import { existsSync, readdirSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { z } from 'zod';
import {
  makeDirectoryDurably,
  readCheckedJson,
  renameDurably,
  writeCheckedJson,
} from './durable-file.js';
import { messageOf } from '../runtime/errors.js';

export const identityFile = 'identity.json';
/** This suffix is appended to the name of an identity file that must never be used again. */
const retiredFileSuffix = '.given-up';
const directoryIdBytes = 16;

const directoryIdSchema = z.string().regex(new RegExp(`^[0-9a-f]{${2 * directoryIdBytes}}$`));
const identitySchema = z.strictObject({
  version: z.literal(1),
  clusterId: z.string(),
  nodeId: z.number().int(),
  directoryId: directoryIdSchema,
  /** Maps each peer's node id to the directory id that it presented on its first connection. */
  peers: z.record(z.string(), directoryIdSchema),
});

type IdentityFields = z.output<typeof identitySchema>;

/**
 * Thrown if the data directory belongs to another node or cluster, cannot be created, or has a
 * corrupt identity file.
 */
export class IdentityMismatch extends Error {
  override readonly name = 'IdentityMismatch';
}

export interface IdentityOptions {
  readonly directory: string;
  readonly clusterId: string;
  /**
   * True if the directory contains data, which a node writes only after it has created its
   * identity.
   */
  readonly hasData?: boolean;
}

export class Identity {
  /** True if this process created the identity file. */
  readonly isNew: boolean;
  private readonly path: string;
  private fields: IdentityFields;

  private constructor(path: string, fields: IdentityFields, isNew: boolean) {
    this.path = path;
    this.fields = fields;
    this.isNew = isNew;
  }

  /**
   * Opens or creates the identity of a data directory. Throws IdentityMismatch, without changing
   * anything, if the directory belongs to another node or has lost its identity file.
   */
  static open(options: IdentityOptions & { readonly nodeId: number }): Identity {
    const { directory, clusterId, nodeId, hasData = false } = options;
    const path = join(directory, identityFile);
    if (!existsSync(path)) {
      if (hasData || hasRaftLog(directory)) throw createMissingIdentityError(path);
      const directoryId = randomBytes(directoryIdBytes).toString('hex');
      const fields: IdentityFields = { version: 1, clusterId, nodeId, directoryId, peers: {} };
      writeIdentityFile(path, fields);
      return new Identity(path, fields, true);
    }
    return new Identity(path, readOwnIdentity(path, options), false);
  }

  /**
   * Opens or creates the identity of a joining node, whose id is 0 until the cluster assigns one.
   * The directory id is durable before the join request is sent, so the request can be retried
   * after a lost reply. Throws IdentityMismatch if the directory belongs to another
   * cluster.
   */
  static openToJoin(options: IdentityOptions): Identity {
    const path = join(options.directory, identityFile);
    const nodeId = existsSync(path) ? readIdentityFile(path).nodeId : 0;
    return Identity.open({ ...options, nodeId });
  }

  /**
   * Throws IdentityMismatch if the directory belongs to another node, which may be running. A new
   * directory passes the check. `nodeId` is 0 for a joining node.
   */
  static checkOwner(options: IdentityOptions & { readonly nodeId: number }): void {
    const path = join(options.directory, identityFile);
    if (!existsSync(path)) return;
    readOwnIdentity(path, { ...options, nodeId: options.nodeId || readIdentityFile(path).nodeId });
  }

  /**
   * Reads the cluster id and node id of a data directory. Throws IdentityMismatch if it has no
   * identity file.
   */
  static read(directory: string): { readonly clusterId: string; readonly nodeId: number } {
    const path = join(directory, identityFile);
    if (!existsSync(path)) {
      throw new IdentityMismatch(
        `${directory} is not the data directory of a node: no ${identityFile}`,
      );
    }
    const { clusterId, nodeId } = readIdentityFile(path);
    return { clusterId, nodeId };
  }

  /**
   * Reads the directory id in hexadecimal, or returns undefined if there is no identity file.
   * Throws IdentityMismatch if the file is corrupt.
   */
  static readDirectoryId(directory: string): string | undefined {
    const path = join(directory, identityFile);
    return existsSync(path) ? readIdentityFile(path).directoryId : undefined;
  }

  /** The node id, or 0 while a joining node has not been assigned one. */
  get nodeId(): number {
    return this.fields.nodeId;
  }

  /** Durably stores the node id that the cluster assigned when the node joined. */
  assignNodeId(nodeId: number): void {
    const fields = { ...this.fields, nodeId };
    writeIdentityFile(this.path, fields);
    this.fields = fields;
  }

  /**
   * Deletes a newly created identity file after the cluster has rejected the node, so that the
   * directory can be reused.
   */
  deleteIfNew(): void {
    if (this.isNew) rmSync(this.path);
  }

  /** True once this node has connected to at least one peer. */
  get hasKnownPeers(): boolean {
    return Object.keys(this.fields.peers).length > 0;
  }

  /**
   * Renames the identity file, so that no node can start from this directory again. Called when the
   * node has lost data that it had acknowledged.
   */
  retire(): void {
    renameDurably(this.path, `${this.path}${retiredFileSuffix}`);
  }

  /** The random 16-byte id of this data directory. */
  get directoryId(): Uint8Array {
    return Buffer.from(this.fields.directoryId, 'hex');
  }

  /**
   * Returns the directory id that a peer presented on its first connection, or undefined for an
   * unknown peer.
   */
  findDirectoryId(node: number): Uint8Array | undefined {
    const hex = this.fields.peers[String(node)];
    return hex === undefined ? undefined : Buffer.from(hex, 'hex');
  }

  /** Durably records the directory id of a peer. */
  remember(node: number, directoryId: Uint8Array): void {
    const peers = {
      ...this.fields.peers,
      [String(node)]: Buffer.from(directoryId).toString('hex'),
    };
    const fields = { ...this.fields, peers };
    // Update memory only after the write has succeeded, so that a failed write is retried on the
    // next connection.
    writeIdentityFile(this.path, fields);
    this.fields = fields;
  }
}

/** Reads the identity file. Throws IdentityMismatch if it belongs to another node or cluster. */
function readOwnIdentity(
  path: string,
  { directory, clusterId, nodeId }: IdentityOptions & { readonly nodeId: number },
): IdentityFields {
  const fields = readIdentityFile(path);
  if (fields.nodeId === 0 && fields.clusterId !== clusterId) {
    throw new IdentityMismatch(
      `data directory ${directory} is joining cluster '${fields.clusterId}', ` +
        `this is cluster '${clusterId}': correct --cluster-id, or remove ${path}`,
    );
  }
  if (fields.clusterId !== clusterId || fields.nodeId !== nodeId) {
    throw new IdentityMismatch(
      `data directory ${directory} belongs to node ${fields.nodeId} of cluster '${fields.clusterId}', ` +
        `this is node ${nodeId} of cluster '${clusterId}': ` +
        'give each node a directory of its own (--data-directory), or correct --node-id and --cluster-id',
    );
  }
  return fields;
}

function readIdentityFile(path: string): IdentityFields {
  try {
    return identitySchema.parse(JSON.parse(readCheckedJson(path)));
  } catch (error) {
    const reason = messageOf(error);
    throw new IdentityMismatch(
      `${path} is damaged or unreadable: ${reason}\nCheck its owner and permissions. If it is damaged, move the ` +
        'directory away and add the node to the cluster as a new node',
      { cause: error },
    );
  }
}

/**
 * Checks for Raft log segments. An empty raft-log directory does not count, because it may be the
 * mount point of a dedicated disk.
 */
function hasRaftLog(directory: string): boolean {
  const path = join(directory, 'raft-log');
  return existsSync(path) && readdirSync(path).some((name) => name.endsWith('.segment'));
}

function createMissingIdentityError(path: string): IdentityMismatch {
  if (existsSync(`${path}${retiredFileSuffix}`)) {
    return new IdentityMismatch(
      `${path} was given up: the disk lacks data that this node has acknowledged. Move the directory away ` +
        'and add the node to the cluster as a new one',
    );
  }
  return new IdentityMismatch(
    `${path} is missing, but the directory has the data of a node: put the file back from a backup of this ` +
      'directory, or move the directory away and add the node to the cluster as a new one',
  );
}

/** Creates a data directory and its parents. Throws IdentityMismatch on failure. */
export function makeDataDirectory(directory: string): void {
  try {
    makeDirectoryDurably(directory);
  } catch (error) {
    throw new IdentityMismatch(
      `cannot create the data directory ${directory} (${error instanceof Error ? error.message : ''}): ` +
        'choose another one with --data-directory, or allow this user to write there',
      { cause: error },
    );
  }
}

function writeIdentityFile(path: string, fields: IdentityFields): void {
  writeCheckedJson(path, JSON.stringify(fields, undefined, 2));
}
