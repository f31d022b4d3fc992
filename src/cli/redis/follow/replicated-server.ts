/** Holds the snapshot, the replication stream and the connections of one source server that `--follow` replicates. */
import { closeSync } from 'node:fs';
import { setTimeout } from 'node:timers/promises';
import type { ServerOptions } from '../connection.js';
import type { ImportSession } from '../import-session.js';
import type { SnapshotFile } from '../snapshot-file.js';
import type { SnapshotImport } from '../snapshot-import.js';
import { ChangeReader } from './change-reader.js';
import {
  createSourceOpener,
  explainSourceError,
  failoverCause,
  HistoryLost,
  roundPauseMs,
  type FollowedServer,
  type FollowProgress,
} from './followed-server.js';
import { ServerMirror, type MirrorOptions } from './server-mirror.js';
import { ReplicaLink } from './replica-link.js';
import { openTemporaryFile } from './spool.js';

export interface ReplicationSettings {
  /** The limit on the part of each server's replication stream that waits on disk until Quorate applies it. */
  readonly queueBytesMax: number;
  /** The name under which the source knows PSYNC. */
  readonly psyncCommand: string;
}

export class ReplicatedServer implements FollowedServer {
  readonly link: ReplicaLink;
  private readonly mirror: ServerMirror;
  private readonly options: MirrorOptions;
  private readonly snapshot: SnapshotFile;
  /** The replication offset and the selected database at which the replication stream starts. */
  private readonly start = { offset: 0, database: 0 };
  /** The source's replication offset at the latest call of `catchUp`, which waits until Quorate has reached it. */
  private wantedOffset = -1;
  /** Quorate has all writes up to this offset, and has copied each stream again that was trimmed with ACKED. */
  private exactOffset = -1;

  constructor(
    server: ServerOptions,
    session: ImportSession,
    options: Omit<MirrorOptions, 'openSource'> & ReplicationSettings,
  ) {
    this.options = { ...options, openSource: createSourceOpener(server, session) };
    this.link = new ReplicaLink(server, options.queueBytesMax, options.psyncCommand);
    this.mirror = new ServerMirror(this.options);
    this.snapshot = { name: `the snapshot of ${this.link.name}`, descriptor: openTemporaryFile() };
  }

  get progress(): FollowProgress {
    const { lagMs, receivedOffset, appliedOffset } = this.link;
    const { updateCount, copier, lastWrite } = this.mirror;
    const backlog = receivedOffset - appliedOffset;
    return { lagMs, backlog, updateCount, rejected: copier.rejected, lastWrite };
  }

  async receiveSnapshot(onProgress: (bytes: number) => void): Promise<void> {
    // These commands are needed later. Trying them now reveals a missing permission before the long
    // copy.
    const { connection } = await this.options.openSource(0);
    await connection.readAtomically([['ROLE'], ['COMMAND', 'INFO', 'dump']]);
    this.start.offset = await this.link.start(this.snapshot.descriptor, onProgress);
  }

  async checkSnapshot(run: SnapshotImport): Promise<void> {
    this.start.database = await run.check(this.snapshot);
  }

  async copySnapshot(run: SnapshotImport): Promise<void> {
    await run.copy(this.snapshot, (stored, result) => {
      this.link.stream.requireOpen();
      this.mirror.copier.recordCopy(stored.toString('latin1'), result, this.start.offset);
    });
    closeSync(this.snapshot.descriptor);
  }

  async follow(): Promise<never> {
    const { link, options } = this;
    const { connection } = await options.openSource(0);
    const isSelected = (database: number): boolean => options.selection.databases.has(database);
    const changes = new ChangeReader(link, connection, this.start, isSelected);
    for (;;) {
      link.appliedOffset = changes.offset;
      await setTimeout(roundPauseMs);
      link.stream.requireOpen();
      await this.applyChanges(changes).catch((error: unknown) => {
        throw explainSourceError(link.name, error);
      });
    }
  }

  private async applyChanges(changes: ChangeReader): Promise<void> {
    await this.mirror.runRound(changes, this.link.receivedOffset);
    const { wantedOffset } = this;
    if (wantedOffset === this.exactOffset || changes.offset < wantedOffset) return;
    await this.mirror.copyInexactKeys();
    this.exactOffset = wantedOffset;
  }

  async catchUp(): Promise<number> {
    const { link } = this;
    const { connection } = await this.options.openSource(0);
    const info = String(await connection.execute('INFO', 'replication'));
    const offset = Number(/^master_repl_offset:(\d+)/m.exec(info)?.[1]);
    if (!info.includes(`master_replid:${link.replicationId}`) || Number.isNaN(offset))
      throw new HistoryLost(link.name, failoverCause);
    this.wantedOffset = offset;
    while (this.exactOffset < offset) {
      link.stream.requireOpen();
      await setTimeout(roundPauseMs);
    }
    return offset;
  }

  close(): void {
    this.link.close();
  }
}
