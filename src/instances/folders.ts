/** The folders of a host's instances. They are all that a supervisor remembers between two runs. */
import { existsSync, lstatSync, readdirSync, rmSync, statSync } from 'node:fs';
import { readdir, rm, rmdir } from 'node:fs/promises';
import { dirname, join } from 'node:path';
import { readTopologyCache } from '../cluster/topology-cache.js';
import { writeFileDurably } from '../config/durable-file.js';
import { Identity, identityFile } from '../config/identity.js';
import type { NodeRecord, Topology } from '../meta/topology.js';
import { instanceDirectory } from './layout.js';

/** Mark of a drain that the supervisor began. It takes back only those, never the drain of an operator. */
const leavingFile = 'leaving';
/** What a node and its supervisor write into a folder, including the temporary files of durable writes. */
const nodeFilePattern =
  /^(state|raft-log|((identity|topology|rights)\.json|leaving)(\.new|\.given-up)?)$/;

/** Lists the instances from 2 up that have the files of a node, in ascending order. */
export function listStoredInstances(dataDirectory: string): readonly number[] {
  if (!existsSync(dataDirectory) || !statSync(dataDirectory).isDirectory()) return [];
  return readdirSync(dataDirectory)
    .map((name) => Number(/^instance-([1-9]\d{0,2})$/.exec(name)?.[1]))
    .filter((instance) => instance >= 2 && hasNodeFiles(instanceDirectory(dataDirectory, instance)))
    .toSorted((a, b) => a - b);
}

function hasNodeFiles(directory: string): boolean {
  return [identityFile, 'raft-log'].some((name) => existsSync(join(directory, name)));
}

/** Tells whether the folder has its node id. Throws for a damaged identity. */
export function hasJoined(directory: string): boolean {
  return existsSync(join(directory, identityFile)) && Identity.read(directory).nodeId > 0;
}

/** Finds the node of a folder; undefined: it has not finished joining this cluster. Throws for a damaged identity. */
export function findNodeInDirectory(
  directory: string,
  topology: Topology | undefined,
): NodeRecord | undefined {
  if (!hasJoined(directory)) return undefined;
  const directoryId = Identity.readDirectoryId(directory);
  return topology?.nodes.find((node) => node.directoryId === directoryId);
}

/** Finds the `host` label that a new instance 1 must join with, when it replaces a lost one beside the others. */
export function findInheritedHostLabel(dataDirectory: string): string | undefined {
  if (readTopologyCache(dataDirectory) !== undefined) return undefined;
  return listStoredInstances(dataDirectory)
    .map((instance) => instanceDirectory(dataDirectory, instance))
    .map(
      (directory) => findNodeInDirectory(directory, readTopologyCache(directory))?.labels['host'],
    )
    .find((host) => host !== undefined);
}

export function isLeaving(directory: string): boolean {
  return existsSync(join(directory, leavingFile));
}

export function markLeaving(directory: string): void {
  if (!isLeaving(directory)) writeFileDurably(join(directory, leavingFile), '');
}

export function unmarkLeaving(directory: string): void {
  rmSync(join(directory, leavingFile), { force: true });
}

/**
 * Deletes the files of a removed node. Its identity goes after its data, so that the next run can finish an
 * interrupted deletion. A link or a mounted disk stays, and so do the files of others.
 */
export async function deleteInstanceDirectory(directory: string): Promise<void> {
  const isPlainDirectory =
    lstatSync(directory).isDirectory() &&
    statSync(directory).dev === statSync(dirname(directory)).dev;
  const last = [identityFile, leavingFile];
  const names = await readdir(directory);
  const first = names.filter((name) => nodeFilePattern.test(name) && !last.includes(name));
  for (const name of [...first, ...last])
    await rm(join(directory, name), { recursive: true, force: true });
  if (isPlainDirectory && names.every((name) => nodeFilePattern.test(name))) await rmdir(directory);
}
