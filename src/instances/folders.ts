/** The folders of a host's instances. They are all that a supervisor remembers between two runs. */
import { existsSync, lstatSync, readdirSync, rmSync, statSync } from 'node:fs';
import { readdir, rm, rmdir } from 'node:fs/promises';
import { dirname, join } from 'node:path';
import { readTopologyCache } from '../cluster/topology-cache.js';
import { writeFileDurably } from '../config/durable-file.js';
import { Identity, identityFile } from '../config/identity.js';
import type { NodeRecord, Topology } from '../meta/topology.js';
import { folderOf } from './layout.js';

/** Mark of a drain that the supervisor began. It takes back only those, never the drain of an operator. */
const leavingFile = 'leaving';
/** What a node and its supervisor write into a folder, including the temporary files of durable writes. */
const ownName = /^(state|raft-log|((identity|topology|rights)\.json|leaving)(\.new|\.given-up)?)$/;

/** Lists the instances from 2 up that have the files of a node, in ascending order. */
export function storedInstances(dataDirectory: string): readonly number[] {
  if (!existsSync(dataDirectory) || !statSync(dataDirectory).isDirectory()) return [];
  return readdirSync(dataDirectory)
    .map((name) => Number(/^instance-([1-9]\d{0,2})$/.exec(name)?.[1]))
    .filter((instance) => instance >= 2 && hasNode(folderOf(dataDirectory, instance)))
    .toSorted((a, b) => a - b);
}

function hasNode(folder: string): boolean {
  return [identityFile, 'raft-log'].some((name) => existsSync(join(folder, name)));
}

/** Tells whether the folder has its node id. Throws for a damaged identity. */
export function hasJoined(folder: string): boolean {
  return existsSync(join(folder, identityFile)) && Identity.read(folder).nodeId > 0;
}

/** Finds the node of a folder; undefined: it has not finished joining this cluster. Throws for a damaged identity. */
export function nodeIn(folder: string, topology: Topology | undefined): NodeRecord | undefined {
  if (!hasJoined(folder)) return undefined;
  const directoryId = Identity.directoryIdOf(folder);
  return topology?.nodes.find((node) => node.directoryId === directoryId);
}

/** Finds the `host` label that a new instance 1 must join with, when it replaces a lost one beside the others. */
export function inheritedHost(dataDirectory: string): string | undefined {
  if (readTopologyCache(dataDirectory) !== undefined) return undefined;
  return storedInstances(dataDirectory)
    .map((instance) => folderOf(dataDirectory, instance))
    .map((folder) => nodeIn(folder, readTopologyCache(folder))?.labels['host'])
    .find((host) => host !== undefined);
}

export function isLeaving(folder: string): boolean {
  return existsSync(join(folder, leavingFile));
}

export function markLeaving(folder: string): void {
  if (!isLeaving(folder)) writeFileDurably(join(folder, leavingFile), '');
}

export function unmarkLeaving(folder: string): void {
  rmSync(join(folder, leavingFile), { force: true });
}

/**
 * Deletes the files of a removed node. Its identity goes after its data, so that the next run can finish an
 * interrupted deletion. A link or a mounted disk stays, and so do the files of others.
 */
export async function deleteFolder(folder: string): Promise<void> {
  const isPlain =
    lstatSync(folder).isDirectory() && statSync(folder).dev === statSync(dirname(folder)).dev;
  const last = [identityFile, leavingFile];
  const names = await readdir(folder);
  const first = names.filter((name) => ownName.test(name) && !last.includes(name));
  for (const name of [...first, ...last])
    await rm(join(folder, name), { recursive: true, force: true });
  if (isPlain && names.every((name) => ownName.test(name))) await rmdir(folder);
}
