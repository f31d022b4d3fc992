/** The file of `quorate kv dump`. It is written as FILE.partial and renamed at the end, so FILE is always complete. */
import { existsSync, realpathSync, statSync } from 'node:fs';
import { open, rename, type FileHandle } from 'node:fs/promises';

export class DumpFile {
  /** Where the lines go until `commit`. A device or a named pipe is written directly. */
  readonly partialPath: string;
  private readonly path: string;

  constructor(path: string) {
    const stats = statSync(path, { throwIfNoEntry: false });
    // /dev/stdout leads to a file when it is redirected, and the shell keeps that file open.
    const isStream = stats?.isFile() === false || /^\/dev\/(std|fd\/)/.test(path);
    // Renaming onto a symbolic link would replace the link, and not its target.
    this.path = isStream || stats === undefined ? path : realpathSync(path);
    this.partialPath = isStream ? path : `${this.path}.partial`;
  }

  get isResumable(): boolean {
    return this.partialPath !== this.path;
  }

  /** Finds the file that `--resume` continues. Without a partial one it is the named file, which may have been cut. */
  findInterrupted(): string | undefined {
    if (!this.isResumable) return undefined;
    return [this.partialPath, this.path].find((path) => existsSync(path));
  }

  /** Opens the partial file: an empty one, or the `interrupted` one for appending. */
  async open(interrupted: string | undefined): Promise<FileHandle> {
    if (interrupted !== undefined) await rename(interrupted, this.partialPath);
    // The dump must not be readable by more users than the file that it replaces.
    const mode = statSync(this.path, { throwIfNoEntry: false })?.mode;
    return open(this.partialPath, interrupted === undefined ? 'w' : 'a', mode);
  }

  async commit(output: FileHandle): Promise<void> {
    if (!this.isResumable) return;
    await output.sync();
    await rename(this.partialPath, this.path);
  }
}
