/**
 * Who a data directory belongs to: cluster, node and a random id of the directory itself, written
 * once and synced before this node says a word to anybody (rule D40). It also remembers the
 * directory ids of its peers, so that a node whose disk was wiped cannot come back under its old
 * identity and vote a second time (R24).
 */
import { randomBytes } from 'node:crypto';
import { existsSync, readdirSync, readFileSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { z } from 'zod';
import { makeDirectoryDurably, renameDurably, writeFileDurably } from './durable-file.js';
import { messageOf } from '../errors.js';

export const identityFile = 'identity.json';
/** Ends the name of an identity that must not be used any more. */
const givenUp = '.given-up';
const directoryIdBytes = 16;

const hexId = z.string().regex(new RegExp(`^[0-9a-f]{${2 * directoryIdBytes}}$`));
const schema = z.strictObject({
  version: z.literal(1),
  clusterId: z.string(),
  nodeId: z.number().int(),
  directoryId: hexId,
  /** Directory ids of peers by node id, as first seen. */
  peers: z.record(z.string(), hexId),
});

type Fields = z.output<typeof schema>;

/** The data directory belongs to another node or cluster, cannot be made, or its identity is damaged. */
export class IdentityMismatch extends Error {
  override readonly name = 'IdentityMismatch';
}

export interface IdentityOptions {
  readonly directory: string;
  readonly clusterId: string;
  /** The directory has data that a node writes only when it has an identity. */
  readonly hasData?: boolean;
}

export class Identity {
  /** True when the directory was new and this run has created its identity. */
  readonly isNew: boolean;
  private readonly path: string;
  private fields: Fields;

  private constructor(path: string, fields: Fields, isNew: boolean) {
    this.path = path;
    this.fields = fields;
    this.isNew = isNew;
  }

  /**
   * Opens or creates the identity of a data directory. Throws IdentityMismatch when it belongs to
   * somebody else, or has lost its identity; then nothing has been changed.
   */
  static open(options: IdentityOptions & { readonly nodeId: number }): Identity {
    const { directory, clusterId, nodeId, hasData = false } = options;
    const path = join(directory, identityFile);
    if (!existsSync(path)) {
      if (hasData || hasRaftLog(directory)) throw lostIdentity(path);
      const directoryId = randomBytes(directoryIdBytes).toString('hex');
      const fields: Fields = { version: 1, clusterId, nodeId, directoryId, peers: {} };
      writeDurably(path, fields);
      return new Identity(path, fields, true);
    }
    return new Identity(path, ownFields(path, options), false);
  }

  /**
   * Opens or creates the identity of a directory whose node gets its id from the cluster: 0 until
   * then. The directory id is durable before anybody is asked, so that a lost answer can be asked for
   * again (rule D40). Throws IdentityMismatch for a directory of another cluster.
   */
  static openToJoin(options: IdentityOptions): Identity {
    const path = join(options.directory, identityFile);
    const nodeId = existsSync(path) ? parse(path).nodeId : 0;
    return Identity.open({ ...options, nodeId });
  }

  /**
   * Throws IdentityMismatch for a directory that belongs to somebody else, which may be running; a new one
   * belongs to no node. `nodeId`: 0 for a node that gets its id from the cluster.
   */
  static checkOwner(options: IdentityOptions & { readonly nodeId: number }): void {
    const path = join(options.directory, identityFile);
    if (!existsSync(path)) return;
    ownFields(path, { ...options, nodeId: options.nodeId || parse(path).nodeId });
  }

  /** Reads whose directory this is; creates nothing. Throws IdentityMismatch if it belongs to no node. */
  static read(directory: string): { readonly clusterId: string; readonly nodeId: number } {
    const path = join(directory, identityFile);
    if (!existsSync(path)) {
      throw new IdentityMismatch(
        `${directory} is not the data directory of a node: no ${identityFile}`,
      );
    }
    const { clusterId, nodeId } = parse(path);
    return { clusterId, nodeId };
  }

  /** Reads the id of a directory, in hexadecimal; undefined: it has none. Throws IdentityMismatch for damage. */
  static directoryIdOf(directory: string): string | undefined {
    const path = join(directory, identityFile);
    return existsSync(path) ? parse(path).directoryId : undefined;
  }

  /** 0: the cluster has not been asked yet. */
  get nodeId(): number {
    return this.fields.nodeId;
  }

  /** The cluster has given this directory its node id. Durable on return. */
  settle(nodeId: number): void {
    const fields = { ...this.fields, nodeId };
    writeDurably(this.path, fields);
    this.fields = fields;
  }

  /** Frees a new directory that the cluster has refused: it belongs to no node again. */
  forget(): void {
    if (this.isNew) rmSync(this.path);
  }

  /** True from the first connection to another node on. */
  get hasMetPeers(): boolean {
    return Object.keys(this.fields.peers).length > 0;
  }

  /** This node has forgotten what it promised: nothing may start here under its name again (R24). */
  giveUp(): void {
    renameDurably(this.path, `${this.path}${givenUp}`);
  }

  /** 16 bytes. */
  get directoryId(): Uint8Array {
    return Buffer.from(this.fields.directoryId, 'hex');
  }

  /** The directory id a peer had when it was first met; undefined for one never met. */
  known(node: number): Uint8Array | undefined {
    const hex = this.fields.peers[String(node)];
    return hex === undefined ? undefined : Buffer.from(hex, 'hex');
  }

  /** Durable on return. */
  remember(node: number, directoryId: Uint8Array): void {
    const peers = {
      ...this.fields.peers,
      [String(node)]: Buffer.from(directoryId).toString('hex'),
    };
    const fields = { ...this.fields, peers };
    // In this order: what could not be written must be asked for, and written, again.
    writeDurably(this.path, fields);
    this.fields = fields;
  }
}

/** What the file says. Throws IdentityMismatch when that is not this node. */
function ownFields(
  path: string,
  { directory, clusterId, nodeId }: IdentityOptions & { readonly nodeId: number },
): Fields {
  const fields = parse(path);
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

function parse(path: string): Fields {
  try {
    return schema.parse(JSON.parse(readFileSync(path, 'utf8')));
  } catch (error) {
    const reason = messageOf(error);
    throw new IdentityMismatch(
      `${path} is damaged: ${reason}\nThis node cannot prove who it is; remove the directory and add it ` +
        'to the cluster as a new node',
      { cause: error },
    );
  }
}

/** An empty directory is none: a disk of its own may be mounted there before the first start. */
function hasRaftLog(directory: string): boolean {
  const path = join(directory, 'raft-log');
  return existsSync(path) && readdirSync(path).some((name) => name.endsWith('.segment'));
}

function lostIdentity(path: string): IdentityMismatch {
  if (existsSync(`${path}${givenUp}`)) {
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

/** Creates a data directory and its parents. Throws IdentityMismatch when that is impossible. */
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

function writeDurably(path: string, fields: Fields): void {
  writeFileDurably(path, `${JSON.stringify(fields, undefined, 2)}\n`);
}
