/** The file of an export, which both a snapshot and a scan fill. */
import { RdbFileWriter, type FileVersion, type KeyToWrite } from '../../../rdb/file-writer.js';
import { findDatabase, getDatabasePrefix } from '../../../slots/databases.js';
import type { DumpFile } from '../../kv/dump-file.js';
import { formatKeyCount } from '../report.js';

/** The status line changes after this many keys. */
const keysPerProgressStep = 1000;

export interface ExportOutput {
  readonly file: DumpFile;
  readonly isForValkey: boolean;
}

export interface ExportCounts {
  readonly keys: number;
  /** The number of keys that were omitted because they are attached to leases. */
  readonly leasedKeys: number;
  readonly version: FileVersion;
  /** True if the file holds the state of one moment. */
  readonly isSnapshot: boolean;
}

/** Writes stored keys to their databases in an RDB file, and counts them. */
export class KeyWriter {
  private keyCount = 0;
  private readonly writer: RdbFileWriter;
  private readonly showProgress: (status: string) => void;

  constructor(writer: RdbFileWriter, showProgress: (status: string) => void) {
    this.writer = writer;
    this.showProgress = showProgress;
  }

  /** Writes nothing if the value has no elements, or if reading them fails. */
  async write(
    storedKey: Buffer,
    { type, expiresAtMs, elements }: Omit<KeyToWrite, 'database' | 'key'>,
  ): Promise<void> {
    const database = findDatabase(storedKey);
    const key = storedKey.subarray(getDatabasePrefix(database).length);
    if (!(await this.writer.writeKey({ database, key, expiresAtMs, type, elements }))) return;
    if (++this.keyCount % keysPerProgressStep === 0)
      this.showProgress(`exporting: ${formatKeyCount(this.keyCount)}`);
  }

  finish(): Pick<ExportCounts, 'keys' | 'version'> {
    return { keys: this.keyCount, version: this.writer.finish() };
  }
}

/**
 * Opens the file, and gives it its final name once `fill` has resolved. Each call of `startWriter` starts
 * the file from its beginning.
 */
export function fillOutput(
  { file, isForValkey }: ExportOutput,
  fill: (startWriter: () => KeyWriter) => Promise<ExportCounts>,
): Promise<ExportCounts> {
  const describeIncomplete = (partialPath: string): string =>
    `the export is incomplete, and ${partialPath} is unusable`;
  return file.write({ isReadable: true, describeIncomplete }, ({ fd }, showProgress) =>
    fill(() => new KeyWriter(new RdbFileWriter(fd, isForValkey), showProgress)),
  );
}
