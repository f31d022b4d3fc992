/**
 * The files of a renewal, which sets a node's state aside and keeps its Raft log.
 *
 *     state/replacing-TIME/   The files are being moved here. A node that finds this finishes the move.
 *     state/replaced-TIME/    The former files, which stay until a check has passed.
 *     renewal.json            The time of the last renewal.
 *
 * The files stay inside `state`, because that may be a mount point.
 */
import { existsSync, readdirSync, renameSync, statSync } from 'node:fs';
import { rm } from 'node:fs/promises';
import { join } from 'node:path';
import { lockWithSocket } from '../../../storage/index.js';
import {
  makeDirectoryDurably,
  readCheckedJson,
  renameDurably,
  syncDirectory,
  writeCheckedJson,
} from '../../config/durable-file.js';
import { sumBy } from '../../runtime/collections.js';

export interface StateFiles {
  /** Returns the wall-clock time of the last renewal: 0 if there was none, and NaN if that is unknown. */
  readRenewedMs(): number;
  /** Returns the time at which the newest replaced files were set aside, if there are any. */
  findReplacedMs(): number | undefined;
  /** Returns the size of the current files. */
  measureBytes(): number;
  /** Sets the current files aside. The engine must be closed. */
  setAside(nowMs: number): Promise<void>;
  deleteReplaced(): Promise<void>;
}

export class DiskStateFiles implements StateFiles {
  private readonly directory: string;
  private readonly recordPath: string;

  constructor(dataDirectory: string) {
    this.directory = join(dataDirectory, 'state');
    this.recordPath = join(dataDirectory, 'renewal.json');
  }

  readRenewedMs(): number {
    if (!existsSync(this.recordPath)) return 0;
    try {
      return Number(
        (JSON.parse(readCheckedJson(this.recordPath)) as { readonly renewedMs: unknown }).renewedMs,
      );
    } catch {
      return Number.NaN;
    }
  }

  findReplacedMs(): number | undefined {
    return this.listTimes('replaced').at(-1);
  }

  measureBytes(): number {
    // A compaction may delete a file meanwhile.
    const measure = (name: string): number =>
      statSync(join(this.directory, name), { throwIfNoEntry: false })?.size ?? 0;
    return sumBy(this.listFiles(), measure);
  }

  async setAside(nowMs: number): Promise<void> {
    await this.whileLocked(() => makeDirectoryDurably(this.locate('replacing', nowMs)));
  }

  /** Finishes a move that a crash has interrupted. Call this before the engine opens. */
  async finishMove(): Promise<void> {
    if (this.listTimes('replacing').length > 0) await this.whileLocked(() => undefined);
  }

  async deleteReplaced(): Promise<void> {
    for (const time of this.listTimes('replaced'))
      await rm(this.locate('replaced', time), { recursive: true });
  }

  /** Runs `begin`, and then the move that it or an earlier process has begun, while no engine can open. */
  private async whileLocked(begin: () => void): Promise<void> {
    const lock = await lockWithSocket(this.directory);
    try {
      begin();
      for (const time of this.listTimes('replacing')) {
        writeCheckedJson(this.recordPath, JSON.stringify({ renewedMs: time }));
        const target = this.locate('replacing', time);
        for (const name of this.listFiles())
          renameSync(join(this.directory, name), join(target, name));
        syncDirectory(target);
        renameDurably(target, this.locate('replaced', time));
      }
    } finally {
      await lock.close();
    }
  }

  private locate(stage: 'replacing' | 'replaced', time: number): string {
    return join(this.directory, `${stage}-${time}`);
  }

  private listTimes(stage: 'replacing' | 'replaced'): readonly number[] {
    const names = existsSync(this.directory) ? readdirSync(this.directory) : [];
    const pattern = new RegExp(`^${stage}-(\\d+)$`);
    return names
      .flatMap((name) => pattern.exec(name)?.[1] ?? [])
      .map(Number)
      .sort((a, b) => a - b);
  }

  private listFiles(): readonly string[] {
    const entries = readdirSync(this.directory, { withFileTypes: true });
    return entries.filter((entry) => entry.isFile()).map(({ name }) => name);
  }
}
