/**
 * Gives each node its own ext4 file system on a loop device, so that a test can simulate a power
 * cut. A power cut drops unsynced data. SIGKILL does not, because the kernel keeps what a process
 * has written.
 */
import { existsSync, mkdirSync } from 'node:fs';
import { join } from 'node:path';
import { compileNativeHelper, resolveNativePath } from './native.js';
import { detectSandbox } from './sandbox.js';
import { describeMissingPrograms, runCommand } from './shell.js';

const volumeSizeMib = 512;
/**
 * The power-cut helper writes this file without syncing it, just before it shuts the file system
 * down.
 */
const unsyncedMarkerFileName = 'not-synced';

export class Volumes {
  private readonly folder: string;

  private constructor(folder: string) {
    this.folder = folder;
  }

  /**
   * Creates and mounts the volumes. Returns the reason instead if this machine cannot simulate
   * power cuts.
   */
  static async open(folder: string, nodes: readonly number[]): Promise<Volumes | string> {
    if (detectSandbox() !== 'root') return 'mounting a file system needs root';
    const absent = describeMissingPrograms(
      ['mkfs.ext4', 'e2fsprogs'],
      ['mount', 'mount'],
      ['truncate', 'coreutils'],
    );
    const problem = absent ?? (await compileNativeHelper(folder, 'power-cut'));
    if (problem !== undefined) return problem;
    const volumes = new Volumes(folder);
    try {
      for (const node of nodes) await volumes.createVolume(node);
      const [first] = nodes;
      if (first === undefined) return 'there are no nodes';
      await volumes.cutPower(first);
      return (await volumes.restorePower(first)) ? volumes : 'a power cut loses nothing here';
    } catch (error) {
      return `ext4 in a file cannot be used here (${String(error).split('\n')[0] ?? ''})`;
    }
  }

  directoryOf(node: number): string {
    return join(this.resolveMountPoint(node), 'data');
  }

  /**
   * Stops all writes from reaching the node's disk. The node must be paused or dead, and must not
   * resume.
   */
  async cutPower(node: number): Promise<void> {
    await runCommand(resolveNativePath(this.folder, 'power-cut'), [this.resolveMountPoint(node)]);
  }

  /**
   * Remounts the volume of a dead node, which leaves only synced data. Returns true if the unsynced
   * marker file was lost.
   */
  async restorePower(node: number): Promise<boolean> {
    await runCommand('umount', [this.resolveMountPoint(node)]);
    await runCommand('mount', [
      '-o',
      'loop',
      this.resolveImagePath(node),
      this.resolveMountPoint(node),
    ]);
    return !existsSync(join(this.resolveMountPoint(node), unsyncedMarkerFileName));
  }

  async close(nodes: readonly number[]): Promise<void> {
    for (const node of nodes) await runCommand('umount', [this.resolveMountPoint(node)]);
  }

  private async createVolume(node: number): Promise<void> {
    await runCommand('truncate', ['-s', `${volumeSizeMib}M`, this.resolveImagePath(node)]);
    await runCommand('mkfs.ext4', ['-q', '-m', '0', this.resolveImagePath(node)]);
    mkdirSync(this.resolveMountPoint(node));
    await runCommand('mount', [
      '-o',
      'loop',
      this.resolveImagePath(node),
      this.resolveMountPoint(node),
    ]);
  }

  private resolveImagePath(node: number): string {
    return join(this.folder, `node-${node}.img`);
  }

  private resolveMountPoint(node: number): string {
    return join(this.folder, `volume-${node}`);
  }
}
