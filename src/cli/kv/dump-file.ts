/**
 * The output file of `kv dump` and `redis export`. The dump is written to FILE.partial and renamed at
 * the end, so FILE is always complete. Devices, named pipes, and files in a read-only directory are
 * written in place instead, and keep their modes. Any other file is readable only by its owner.
 */
import { existsSync, fchmodSync, fstatSync, realpathSync, statSync } from 'node:fs';
import { chmod, open, rename, type FileHandle } from 'node:fs/promises';
import { messageOf } from '../../runtime/errors.js';
import { onInterrupt } from '../terminal.js';

/** Error codes that mean that a file cannot be created or renamed in a directory. */
const readOnlyErrorCodes = new Set(['EACCES', 'EPERM', 'EROFS']);
const privateMode = 0o600;
const stdoutDescriptor = 1;

/**
 * Makes a regular file that the shell has opened, as in `> FILE`, readable only by its owner. Pipes,
 * terminals and devices keep their modes.
 */
export function protectRedirectedOutput(descriptor = stdoutDescriptor): void {
  const stats = fstatSync(descriptor);
  if (!stats.isFile() || (stats.mode & 0o077) === 0) return;
  try {
    fchmodSync(descriptor, stats.mode & 0o700);
  } catch (error) {
    // The file may belong to another user, as under sudo, or its file system may have no modes.
    console.error(`warning: other users may be able to read the output file: ${messageOf(error)}`);
  }
}

export interface DumpOptions {
  /** The file to append to, as `findInterruptedDump` has returned it. By default, the dump starts empty. */
  readonly interrupted?: string | undefined;
  /** True if the writer also reads the file, for example to compute a checksum. */
  readonly isReadable?: boolean;
  /** Returns the message that is printed if the dump fails or is interrupted. */
  readonly describeIncomplete: (partialPath: string) => string;
}

export class DumpFile {
  /** False for devices and named pipes, which cannot be read back. */
  readonly isResumable: boolean;
  /** The file that is written until the dump is complete. */
  partialPath: string;
  private readonly path: string;

  constructor(path: string, partialSuffix = '.partial') {
    const stats = statSync(path, { throwIfNoEntry: false });
    // Paths such as /dev/stdout count as streams even when they are redirected to a regular file.
    // The shell keeps that file open, so it must not be replaced.
    const isStream = stats?.isFile() === false || /^\/(dev\/(std|fd\/)|proc\/\w+\/fd\/)/.test(path);
    this.isResumable = !isStream;
    // Renaming onto a symbolic link would replace the link, and not its target.
    this.path = isStream || stats === undefined ? path : realpathSync(path);
    this.partialPath = isStream ? path : `${this.path}${partialSuffix}`;
  }

  /** Finds the file that `--resume` continues: FILE.partial if it exists, otherwise FILE, which may be truncated. */
  findInterruptedDump(): string | undefined {
    if (!this.isResumable) return undefined;
    return [this.partialPath, this.path].find((path) => existsSync(path));
  }

  /**
   * Opens the file, lets `fill` write it, and then gives it its final name. If `fill` fails or a signal
   * interrupts it, the partial file remains and the user is told. `showProgress` replaces the status
   * line of a terminal.
   */
  async write<T>(
    options: DumpOptions,
    fill: (output: FileHandle, showProgress: (status: string) => void) => Promise<T>,
  ): Promise<T> {
    const output = await this.open(options);
    const showProgress = (status: string): void => {
      if (process.stderr.isTTY) process.stderr.write(`\r\x1b[K${status}`);
    };
    const printIncomplete = (): void => {
      showProgress('');
      console.error(options.describeIncomplete(this.partialPath));
    };
    const release = onInterrupt(printIncomplete);
    try {
      const result = await fill(output, showProgress);
      await this.commit(output);
      showProgress('');
      return result;
    } catch (error) {
      printIncomplete();
      throw error;
    } finally {
      release();
      await output.close();
    }
  }

  private async open({ interrupted, isReadable = false }: DumpOptions): Promise<FileHandle> {
    const flags = (interrupted === undefined ? 'w' : 'a') + (isReadable ? '+' : '');
    try {
      if (interrupted !== undefined) await rename(interrupted, this.partialPath);
      // The mode of `open` does not apply to a file that exists.
      if (this.isResumable && existsSync(this.partialPath))
        await chmod(this.partialPath, privateMode);
      const output = await open(this.partialPath, flags, privateMode);
      if (!this.isResumable) protectRedirectedOutput(output.fd);
      return output;
    } catch (error) {
      const isReadOnly = readOnlyErrorCodes.has((error as NodeJS.ErrnoException).code ?? '');
      // Do not fall back to writing FILE in place if FILE.partial exists, because a later
      // `--resume` would continue FILE.partial instead.
      if (!isReadOnly || !existsSync(this.path) || existsSync(this.partialPath)) throw error;
      this.partialPath = this.path;
      return open(this.path, flags);
    }
  }

  /** Makes the dump durable and gives it its final name. */
  private async commit(output: FileHandle): Promise<void> {
    if (!this.isResumable) return;
    await output.sync();
    if (this.partialPath !== this.path) await rename(this.partialPath, this.path);
  }
}
