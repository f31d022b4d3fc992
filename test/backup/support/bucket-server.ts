/** An in-memory S3 server with one bucket. Some requests fail, as they do under load. */
import { createHash } from 'node:crypto';
import { once } from 'node:events';
import { createServer, type IncomingMessage, type ServerResponse } from 'node:http';
import type { AddressInfo } from 'node:net';
import { buffer } from 'node:stream/consumers';

const pageLength = 3;

/** An injected reply that replaces the normal one. 'reset' closes the connection instead. */
export type Fault =
  | { readonly status: number; readonly body: string; readonly headers?: Record<string, string> }
  | 'reset';

export class BucketServer {
  /** Decides which requests get an injected fault. */
  fault = (_: IncomingMessage): Fault | undefined =>
    ++this.requests % 7 === 0 ? { status: 503, body: formatErrorXml('SlowDown') } : undefined;
  readonly objects = new Map<string, Buffer>();
  private readonly server = createServer((request, response) => {
    void this.answer(request, response);
  });
  private requests = 0;

  async start(): Promise<string> {
    this.server.listen(0, '127.0.0.1');
    await once(this.server, 'listening');
    return `http://127.0.0.1:${(this.server.address() as AddressInfo).port}`;
  }

  close(): void {
    this.server.close();
    this.server.closeAllConnections();
  }

  private async answer(request: IncomingMessage, response: ServerResponse): Promise<void> {
    const { pathname, searchParams } = new URL(request.url ?? '', 'http://localhost');
    const [, bucket, key = ''] = /^\/([^/]+)\/?(.*)$/.exec(decodeURIComponent(pathname)) ?? [];
    const body = await buffer(request);
    const end = (status: number, bytes: string | Buffer = '', type = 'application/xml'): void => {
      response.writeHead(status, { 'content-type': type }).end(bytes);
    };
    const fault = this.fault(request);
    const md5 = createHash('md5').update(body).digest('base64');
    if (fault === 'reset') request.socket.destroy();
    else if (fault !== undefined) response.writeHead(fault.status, fault.headers).end(fault.body);
    else if (request.headers.authorization?.startsWith('AWS4-HMAC-SHA256 ') !== true)
      end(403, formatErrorXml('AccessDenied'));
    else if (bucket !== 'bucket') end(404, formatErrorXml('NoSuchBucket'));
    // A bucket with Object Lock requires the MD5 checksum.
    else if (request.method === 'PUT' && request.headers['content-md5'] !== md5)
      end(400, formatErrorXml('InvalidRequest'));
    else if (request.method === 'PUT') {
      this.objects.set(key, body);
      end(200);
    } else if (request.method === 'DELETE') {
      this.objects.delete(key);
      end(204);
    } else if (key === '') end(200, this.page(searchParams));
    else {
      const found = this.objects.get(key);
      const [, from, to] = /^bytes=(\d+)-(\d+)$/.exec(request.headers.range ?? '') ?? [];
      if (found === undefined) end(404, formatErrorXml('NoSuchKey'));
      else if (from === undefined) end(200, found, 'application/octet-stream');
      else if (Number(from) >= found.byteLength) end(416, formatErrorXml('InvalidRange'));
      else end(206, found.subarray(Number(from), Number(to) + 1), 'application/octet-stream');
    }
  }

  private page(query: URLSearchParams): string {
    const prefix = query.get('prefix') ?? '';
    const after = query.get('continuation-token') ?? '';
    const below = [...this.objects.keys()].filter((key) => key.startsWith(prefix));
    const depth = query.get('delimiter') === '/' ? /^[^/]*\/?/ : /.*/;
    const names = below.map((key) => prefix + (depth.exec(key.slice(prefix.length))?.[0] ?? ''));
    const all = [...new Set(names)].filter((key) => key > after).sort();
    const escaped = (text = ''): string => text.replaceAll('&', '&amp;');
    const keys = all.slice(0, pageLength);
    const isLast = keys.length === all.length;
    const contents = keys.map((key) =>
      key.endsWith('/') && key !== prefix
        ? `<CommonPrefixes><Prefix>${escaped(key)}</Prefix></CommonPrefixes>`
        : `<Contents><Key>${escaped(key)}</Key><Size>${this.objects.get(key)?.byteLength ?? 0}</Size></Contents>`,
    );
    const next = isLast
      ? ''
      : `<NextContinuationToken>${escaped(keys.at(-1))}</NextContinuationToken>`;
    return `<?xml version="1.0"?><ListBucketResult><IsTruncated>${String(!isLast)}</IsTruncated>${contents.join('')}${next}</ListBucketResult>`;
  }
}

export function formatErrorXml(code: string, message = code): string {
  return `<?xml version="1.0"?><Error><Code>${code}</Code><Message>${message}</Message></Error>`;
}
