/** Reads JSON requests, and sends JSON replies and the page's files with gzip compression. */
import { readdir, readFile } from 'node:fs/promises';
import type { IncomingMessage, ServerResponse } from 'node:http';
import { extname, join } from 'node:path';
import { promisify } from 'node:util';
import { gzip } from 'node:zlib';
import { KiB } from '../runtime/bytes.js';
import { ApiError } from './api-error.js';

/** A request can hold a prefix and a cursor of the largest possible key size, in base64. */
export const requestBytesMax = 192 * KiB;
/** Smaller bodies are not worth compressing. */
const compressedBytesMin = 2 * KiB;

const contentTypes: Readonly<Record<string, string>> = {
  '.html': 'text/html; charset=utf-8',
  '.js': 'text/javascript; charset=utf-8',
  '.css': 'text/css; charset=utf-8',
  '.svg': 'image/svg+xml',
  '.txt': 'text/plain; charset=utf-8',
};

/** A response body. It is compressed at most once, in the thread pool, however often it is sent. */
export class Body {
  private readonly type: string;
  private readonly bytes: Buffer;
  private compressed: Promise<Buffer> | undefined;

  constructor(type: string, bytes: Buffer) {
    this.type = type;
    this.bytes = bytes;
  }

  async send(response: ServerResponse, status: number): Promise<void> {
    const isCompressed =
      this.bytes.length >= compressedBytesMin &&
      /\bgzip\b(?!\s*;\s*q=0(\.0*)?\s*(,|$))/.test(response.req.headers['accept-encoding'] ?? '');
    const bytes = isCompressed
      ? await (this.compressed ??= promisify(gzip)(this.bytes))
      : this.bytes;
    response.writeHead(status, {
      'content-type': this.type,
      'content-length': bytes.length,
      ...(isCompressed && { 'content-encoding': 'gzip' }),
    });
    response.end(bytes);
  }
}

const bodiesByReply = new WeakMap<object, Body>();

/** Encodes a reply. A reply object that all viewers share is encoded only once. */
export function encodeJson(reply: object): Body {
  const body =
    bodiesByReply.get(reply) ?? new Body('application/json', Buffer.from(JSON.stringify(reply)));
  bodiesByReply.set(reply, body);
  return body;
}

export function encodeText(text: string): Body {
  return new Body('text/plain; charset=utf-8', Buffer.from(`${text}\n`));
}

/** Reads all files of the page, so that no part of a URL ever becomes part of a file path. */
export async function loadAssets(directory: string): Promise<ReadonlyMap<string, Body>> {
  const assets = new Map<string, Body>();
  for (const name of await readdir(directory)) {
    const type = contentTypes[extname(name)];
    if (type !== undefined) assets.set(name, new Body(type, await readFile(join(directory, name))));
  }
  return assets;
}

export async function readJson(request: IncomingMessage): Promise<unknown> {
  const chunks: Buffer[] = [];
  let size = 0;
  try {
    // The stream of a request without an encoding yields buffers.
    for await (const chunk of request.iterator({
      destroyOnReturn: false,
    }) as AsyncIterable<Buffer>) {
      size += chunk.length;
      if (size > requestBytesMax) break;
      chunks.push(chunk);
    }
    if (size <= requestBytesMax) return JSON.parse(Buffer.concat(chunks).toString());
  } catch {
    throw new ApiError('invalid', 'the body of the request is not complete JSON');
  }
  request.resume();
  throw new ApiError('tooLarge', `a request has at most ${requestBytesMax} bytes`);
}
