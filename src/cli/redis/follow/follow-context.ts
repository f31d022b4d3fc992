/** Defines what the two methods of `--follow` share while they make their first copy. */
import type { RedisConnection, ServerOptions } from '../connection.js';
import type { ImportRequest, ImportSession } from '../import-session.js';
import type { KeySelection } from '../key-selection.js';
import type { SnapshotImport } from '../snapshot-import.js';
import type { RedisStore } from '../store.js';
import type { UserConsole } from './user-console.js';

export interface FollowContext {
  readonly request: ImportRequest<ServerOptions>;
  readonly session: ImportSession;
  /** The connection to the whole source, which may be a cluster. */
  readonly from: RedisConnection;
  readonly target: RedisStore;
  readonly selection: KeySelection;
  /** It collects the counts, warnings and omissions for the report. */
  readonly run: SnapshotImport;
  readonly user: UserConsole;
}
