/**
 * An in-memory S3 server with one bucket. Some requests fail, as they do under load. It also uses the
 * freedoms of the protocol, at random from a seed: a page of a listing has any length, even 0, and
 * an opaque token; a range may be ignored, or sent with status 200; and a reply arrives in pieces, or
 * breaks off after the request has taken effect.
 */
import { createHash } from 'node:crypto';
import { once } from 'node:events';
import { createServer, type IncomingMessage, type ServerResponse } from 'node:http';
import type { AddressInfo } from 'node:net';
import { buffer } from 'node:stream/consumers';
import { SimRandom } from '../../sim/random.js';

const pageLengthMax = 4;
/** A continuation token has this many random bytes, followed by the last key that was listed. */
const tokenSaltBytes = 4;

/** An injected reply that replaces the normal one. 'reset' closes the connection instead. */
export type Fault =
  | { readonly status: number; readonly body: string; readonly headers?: Record<string, string> }
  | 'reset';

export class BucketServer {
  /** Decides which requests get an injected fault. */
  fault = (_: IncomingMessage): Fault | undefined =>
    ++this.requests % 7 === 0 ? { status: 503, body: formatErrorXml('SlowDown') } : undefined;
  /** The server awaits this function before each request takes effect, so that a test can stall it. */
  beforeRequest = (_: IncomingMessage): Promise<unknown> | undefined => undefined;
  /** The share of replies that break off although their request has taken effect. */
  brokenReplyShare = 0.05;
  readonly objects = new Map<string, Buffer>();
  private readonly server = createServer((request, response) => {
    void this.answer(request, response);
  });
  private requests = 0;
  private readonly random: SimRandom;

  constructor(seed = 1) {
    this.random = new SimRandom(seed);
  }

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
    await this.beforeRequest(request);
    const end = (status: number, bytes: string | Buffer = '', type = 'application/xml'): void => {
      const reply = Buffer.from(bytes);
      const cut = this.random.integer(0, Math.max(0, reply.length - 1));
      const isBroken = status < 300 && this.random.chance(this.brokenReplyShare);
      if (isBroken && cut === 0) request.socket.destroy();
      else
        response.writeHead(status, { 'content-type': type }).write(reply.subarray(0, cut), () => {
          if (isBroken) request.socket.destroy();
          else response.end(reply.subarray(cut));
        });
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
    else if (request.headers['if-none-match'] === '*' && this.objects.has(key))
      end(412, formatErrorXml('PreconditionFailed'));
    else if (request.method === 'PUT') {
      this.objects.set(key, body);
      response.setHeader('etag', `"${md5}"`);
      end(200);
    } else if (request.method === 'DELETE') {
      this.objects.delete(key);
      end(204);
    } else if (key === '') end(200, this.page(searchParams));
    else {
      const found = this.objects.get(key);
      const [, from, to] = /^bytes=(\d+)-(\d+)$/.exec(request.headers.range ?? '') ?? [];
      if (found === undefined) end(404, formatErrorXml('NoSuchKey'));
      else if (from === undefined || Number(to) < Number(from) || this.random.chance(0.1))
        end(200, found, 'application/octet-stream');
      else if (Number(from) >= found.byteLength) end(416, formatErrorXml('InvalidRange'));
      else {
        const last = Math.min(Number(to), found.length - 1);
        response.setHeader('content-range', `bytes ${from}-${last}/${found.length}`);
        const status = this.random.chance(0.3) ? 200 : 206;
        end(status, found.subarray(Number(from), last + 1), 'application/octet-stream');
      }
    }
  }

  private page(query: URLSearchParams): string {
    const prefix = query.get('prefix') ?? '';
    const after = Buffer.from(query.get('continuation-token') ?? '', 'base64')
      .subarray(tokenSaltBytes)
      .toString();
    const below = [...this.objects.keys()].filter((key) => key.startsWith(prefix));
    const depth = query.get('delimiter') === '/' ? /^[^/]*\/?/ : /.*/;
    const names = below.map((key) => prefix + (depth.exec(key.slice(prefix.length))?.[0] ?? ''));
    const all = [...new Set(names)].filter((key) => key > after).sort();
    const escaped = (text = ''): string =>
      text.replaceAll('&', '&amp;').replaceAll('<', '&lt;').replaceAll("'", '&#39;');
    const keys = all.slice(0, this.random.integer(0, pageLengthMax));
    const isLast = keys.length === all.length;
    const contents = keys.map((key) =>
      key.endsWith('/') && key !== prefix
        ? `<CommonPrefixes><Prefix>${escaped(key)}</Prefix></CommonPrefixes>`
        : `<Contents><Key>${escaped(key)}</Key><Size>${this.objects.get(key)?.byteLength ?? 0}</Size></Contents>`,
    );
    const salt = Buffer.alloc(tokenSaltBytes);
    salt.writeUInt32BE(this.random.bits());
    const token = Buffer.concat([salt, Buffer.from(keys.at(-1) ?? after)]).toString('base64');
    const next = isLast ? '' : `<NextContinuationToken>${token}</NextContinuationToken>`;
    return `<?xml version="1.0"?><ListBucketResult><IsTruncated>${String(!isLast)}</IsTruncated>${contents.join('')}${next}</ListBucketResult>`;
  }
}

export function formatErrorXml(code: string, message = code): string {
  return `<?xml version="1.0"?><Error><Code>${code}</Code><Message>${message}</Message></Error>`;
}
