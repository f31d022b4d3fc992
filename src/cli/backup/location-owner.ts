/** Applies `directory-owner.ts` to a backup location, for the commands that write into one. */
import { basename, dirname, join } from 'node:path';
import { writeMetricsFile, type BackupStats } from '../../backup/writing/metrics-file.js';
import { listCertificateFiles } from '../../client/tls.js';
import { becomeOwner, shareWithOwner } from '../../config/directory-owner.js';
import { DirectoryStore } from '../../backup/stores/store.js';
import { BackupRepository } from '../../backup/format/repository.js';
import type { ClientOptions } from '../../client/index.js';
import { printWarning } from '../output.js';
import { loadProgressBars } from '../terminal.js';

/** Matches the directories of a location, which show who has written its backups. */
const ownNames = /^(backups|data|log)$/;

export interface WriterOptions {
  /** The directory of the certificates with which the command connects to the cluster. */
  readonly tls?: ClientOptions['tls'];
  /** True if the command writes into another directory after this one. */
  readonly hasNextDirectory?: boolean;
}

/**
 * Returns the repository through which a command writes, after root has become the owner of its
 * directory. A bucket has no such owner, so root stays root, and can still read its AWS files.
 */
export function prepareWriting(
  repository: BackupRepository,
  { tls, hasNextDirectory = false }: WriterOptions = {},
): BackupRepository {
  if (!(repository.store instanceof DirectoryStore)) return repository;
  // The progress bars are loaded now, because the owner may be unable to read the installation later.
  loadProgressBars();
  const request = { directory: repository.store.name, ownNames, warn: printWarning };
  const credentialFiles = typeof tls === 'string' ? listCertificateFiles(tls) : [];
  const path = becomeOwner({ ...request, credentialFiles, hasNextDirectory });
  const isShared = shareWithOwner({ ...request, directory: path });
  return new BackupRepository(new DirectoryStore(request.directory, { path, isShared }));
}

/** Writes the metrics file, whose directory may have another owner. The backup must be complete by now. */
export function writeMetricsAsOwner(path: string, stats: BackupStats): Promise<void> {
  const directory = becomeOwner({ directory: dirname(path), warn: printWarning });
  return writeMetricsFile(join(directory, basename(path)), stats);
}
