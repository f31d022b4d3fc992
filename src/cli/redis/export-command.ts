/** Implements `quorate redis export`, which scans the cluster over gRPC and writes an RDB file. */
import type { QuorateClient } from '../../client/index.js';
import { noBytes } from '../../bytes.js';
import { RdbFileWriter } from '../../rdb/file-writer.js';
import { createElementServer } from '../kv/collection-parts.js';
import { DumpFile } from '../kv/dump-file.js';
import { createLeasedKeyTest } from '../kv/leased-keys.js';
import { printJson, UsageError } from '../output.js';
import { KeyExporter } from './key-exporter.js';
import { formatKeyCount } from './report.js';

export interface ExportRequest {
  readonly path: string;
  readonly isForValkey: boolean;
  readonly isJson: boolean;
}

export async function runExport(client: QuorateClient, request: ExportRequest): Promise<void> {
  const { path, isForValkey, isJson } = request;
  const file = new DumpFile(path);
  if (!file.isResumable || path === '-') throw new UsageError(`${path} is not a regular file`);
  const isLeased = await createLeasedKeyTest(client, noBytes);
  const server = await createElementServer(client);
  const describeIncomplete = (partialPath: string): string =>
    `the export is incomplete, and ${partialPath} is unusable`;
  let leasedCount = 0;
  const { keys, version } = await file.write(
    { isReadable: true, describeIncomplete },
    async (output, showProgress) => {
      const writer = new RdbFileWriter(output.fd, isForValkey);
      const exporter = new KeyExporter(client, writer, server);
      for await (const { kvs = [] } of client.scan({ prefix: noBytes, collections: true })) {
        const permanent = kvs.filter((kv) => !isLeased(kv));
        leasedCount += kvs.length - permanent.length;
        await exporter.writeKeys(permanent.filter(({ type }) => type !== 'lease'));
        showProgress(`exporting: ${formatKeyCount(exporter.keyCount)}`);
      }
      return { keys: exporter.keyCount, version: writer.finish() };
    },
  );
  if (isJson) return printJson({ keys, leased_keys: leasedCount, rdb_version: version.number });
  console.log(
    `${formatKeyCount(keys)} exported to ${path}, which needs at least ${version.servers}`,
  );
  if (leasedCount > 0) console.log(`${formatKeyCount(leasedCount)} omitted: Redis has no leases`);
}
