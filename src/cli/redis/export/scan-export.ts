/** Exports by scanning the live keys, which needs only the permission to read them, but is no snapshot. */
import { noBytes } from '../../../runtime/bytes.js';
import type { QuorateClient } from '../../../client/index.js';
import { createElementServer } from '../../kv/collection-parts.js';
import { createLeasedKeyTest } from '../../kv/leased-keys.js';
import { KeyExporter } from './key-exporter.js';
import { fillOutput, type ExportCounts, type ExportOutput } from './output.js';

export async function exportScan(
  client: QuorateClient,
  output: ExportOutput,
): Promise<ExportCounts> {
  const isLeased = await createLeasedKeyTest(client, noBytes);
  const server = createElementServer(client);
  return fillOutput(output, async (startWriter) => {
    const writer = startWriter();
    const exporter = new KeyExporter(client, writer, server);
    let leasedKeys = 0;
    for await (const { kvs = [] } of client.scan({ prefix: noBytes, collections: true })) {
      const permanent = kvs.filter((kv) => !isLeased(kv));
      leasedKeys += kvs.length - permanent.length;
      await exporter.writeKeys(permanent.filter(({ type }) => type !== 'lease'));
    }
    return { ...writer.finish(), leasedKeys, isSnapshot: false };
  });
}
