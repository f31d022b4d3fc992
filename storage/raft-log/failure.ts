/** The two fatal errors of the Raft log: corrupt data and a failed disk operation. Both stop the node. */

/** Returns the system error code, such as `ENOSPC`, if the error has one. */
function getErrorCode(error: unknown): string | undefined {
  if (!(error instanceof Error) || !('code' in error)) return undefined;
  return typeof error.code === 'string' ? error.code : undefined;
}

/**
 * Thrown when previously durable data is corrupt. The log must not be truncated at that point, because it
 * could lose votes and acknowledged entries.
 */
export class RaftLogDamaged extends Error {
  override readonly name = 'RaftLogDamaged';
  readonly file: string;
  /** The byte offset of the corruption in the file. */
  readonly offset: number;
  readonly reason: string;

  constructor(details: {
    readonly file: string;
    readonly offset: number;
    readonly reason: string;
    readonly cause?: unknown;
  }) {
    super(
      `Raft log damaged: ${details.file} at byte ${details.offset}: ${details.reason}. ` +
        'Do not edit or delete the file: this node may have forgotten votes and acknowledged ' +
        'entries. Remedy: keep the node stopped, remove it from the cluster, move its data ' +
        'directory away and add it again with an empty one; its replicas are then rebuilt from ' +
        'their peers under new ids.',
      { cause: details.cause },
    );
    this.file = details.file;
    this.offset = details.offset;
    this.reason = details.reason;
  }
}

/** Throws the error of a failed read, as `RaftLogDamaged` if the disk could not read the bytes. */
export function throwReadError(cause: unknown, file: string, offset: number): never {
  if (getErrorCode(cause) !== 'EIO') throw cause;
  throw new RaftLogDamaged({
    file,
    offset,
    reason: 'the disk fails a read from here (EIO)',
    cause,
  });
}

/** Thrown when a write or sync has failed. It is not retried, and no later write is acknowledged. */
export class RaftLogFailed extends Error {
  override readonly name = 'RaftLogFailed';
  readonly directory: string;
  /** The system error code, such as `ENOSPC` or `EIO`, if there is one. */
  readonly code: string | undefined;

  constructor(directory: string, cause: unknown) {
    const code = getErrorCode(cause);
    const text = cause instanceof Error ? cause.message : String(cause);
    super(`Raft log in ${directory}: ${text}. ${describeRemedy(code, directory)}`, { cause });
    this.directory = directory;
    this.code = code;
  }
}

function describeRemedy(code: string | undefined, directory: string): string {
  if (code === 'ENOSPC' || code === 'EDQUOT') {
    return (
      `The disk (or quota) of ${directory} is full. Remedy: free space there, then start the node ` +
      'again; the unfinished write was never acknowledged and is discarded at startup.'
    );
  }
  return (
    'After a failed write or sync the content of the disk is unknown, so the node stops. Remedy: ' +
    'check the disk and the system log, then start the node again; if it refuses, rebuild it ' +
    'from its peers.'
  );
}
