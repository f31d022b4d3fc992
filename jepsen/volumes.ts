/**
 * Gives each node its own file system on a loop device, so that a test can simulate a power
 * cut. A power cut drops unsynced data. SIGKILL does not, because the kernel keeps what a process
 * has written.
 */
import { existsSync, mkdirSync, readFileSync, rmSync } from 'node:fs';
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
const unsyncedMarkerContent = 'gone in a moment';

/** The Debian package and the arguments of `mkfs` for each kind of file system. */
const fileSystems = {
  ext4: { debianPackage: 'e2fsprogs', mkfsArguments: ['-q', '-m', '0'] },
  xfs: { debianPackage: 'xfsprogs', mkfsArguments: ['-q'] },
} as const;

export type FileSystem = keyof typeof fileSystems;

export class Volumes {
  private readonly folder: string;

  private constructor(folder: string) {
    this.folder = folder;
  }

  /** Creates the ext4 volumes of a Jepsen run, or returns the reason why this run can have none. */
  static async open(folder: string, nodes: readonly number[]): Promise<Volumes | string> {
    if (detectSandbox() !== 'root') return 'mounting a file system needs root';
    return Volumes.create(folder, nodes, 'ext4');
  }

  /**
   * Creates and mounts the volumes. Returns the reason instead if this machine cannot simulate
   * power cuts. The caller must be root, in a mount namespace of its own.
   */
  static async create(
    folder: string,
    nodes: readonly number[],
    fileSystem: FileSystem,
  ): Promise<Volumes | string> {
    const absent = describeMissingPrograms(
      [`mkfs.${fileSystem}`, fileSystems[fileSystem].debianPackage],
      ['mount', 'mount'],
      ['truncate', 'coreutils'],
    );
    const problem = absent ?? (await compileNativeHelper(folder, 'power-cut'));
    if (problem !== undefined) return problem;
    const volumes = new Volumes(folder);
    try {
      for (const node of nodes) await volumes.createVolume(node, fileSystem);
      const [first] = nodes;
      if (first === undefined) return 'there are no nodes';
      await volumes.cutPower(first);
      return (await volumes.restorePower(first)) ? volumes : 'a power cut loses nothing here';
    } catch (error) {
      return `${fileSystem} in a file cannot be used here (${String(error).split('\n')[0] ?? ''})`;
    }
  }

  directoryOf(node: number): string {
    return join(this.resolveMountPoint(node), 'data');
  }

  /**
   * Stops all writes from reaching the disks of these nodes, at nearly the same instant. A node that
   * still runs gets I/O errors from then on. Rejects, and cuts nothing, unless each mount point is
   * on the loop device of that node's image.
   */
  async cutPower(...nodes: readonly number[]): Promise<void> {
    await runCommand(
      resolveNativePath(this.folder, 'power-cut'),
      nodes.flatMap((node) => [this.resolveMountPoint(node), this.resolveImagePath(node)]),
    );
  }

  /**
   * Remounts the volume of a dead node, which leaves only synced data. Returns true if the content
   * of the unsynced marker file was lost.
   */
  async restorePower(node: number): Promise<boolean> {
    await runCommand('umount', [this.resolveMountPoint(node)]);
    await this.mount(node);
    const marker = join(this.resolveMountPoint(node), unsyncedMarkerFileName);
    // A running node's sync of another file can save the marker's name without its content.
    const isLost = !existsSync(marker) || readFileSync(marker, 'utf8') !== unsyncedMarkerContent;
    rmSync(marker, { force: true });
    return isLost;
  }

  async close(nodes: readonly number[]): Promise<void> {
    for (const node of nodes) await runCommand('umount', [this.resolveMountPoint(node)]);
  }

  private async createVolume(node: number, fileSystem: FileSystem): Promise<void> {
    await runCommand('truncate', ['-s', `${volumeSizeMib}M`, this.resolveImagePath(node)]);
    const { mkfsArguments } = fileSystems[fileSystem];
    await runCommand(`mkfs.${fileSystem}`, [...mkfsArguments, this.resolveImagePath(node)]);
    mkdirSync(this.resolveMountPoint(node));
    await this.mount(node);
  }

  private async mount(node: number): Promise<void> {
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
