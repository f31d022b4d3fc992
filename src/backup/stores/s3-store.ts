/** Stores backups in a bucket of Amazon S3 or of an S3-compatible service. */
import { createHash } from 'node:crypto';
import { setTimeout as sleep } from 'node:timers/promises';
import { Backoff } from '../../runtime/retry.js';
import type { FilePart } from './reread.js';
import { CredentialSource } from './s3-credentials.js';
import { HttpClient } from './s3-http.js';
import {
  parseErrorCode,
  extractRange,
  isObjectNotFound,
  parseListingPage,
  requireConfirmation,
  requireObject,
  requireStored,
  S3Failure,
  type S3Reply,
} from './s3-replies.js';
import { parseS3Settings, type Environment, type S3Settings } from './s3-settings.js';
import { escapeUri, signRequest, type Credentials } from './s3-signature.js';
import { createAndReadBack, type BackupStore } from './store.js';

/** How long a request is retried after its first failure. */
const retryMsMax = 5 * 60_000;
/**
 * A shorter retry period. It applies until the service has replied once, and after a request has
 * run out of retries until another one succeeds, so that a cleanup does not wait as long again.
 */
const shortRetryMsMax = 10_000;
/** The pause before a retry starts at this length, and doubles with each failure. */
const firstBackoffMs = 100;
/** The maximum backoff between retries, which bounds the delay after the S3 service has recovered. */
const backoffMsMax = 15_000;
/** S3 refuses credentials with one of these statuses. The error codes differ between services. */
const refusalStatuses: readonly number[] = [400, 401, 403];

/** The clock, timer and warning output that the retry loop uses. Tests replace them. */
export interface RetryEnvironment {
  monotonicMs(): number;
  pause(ms: number): Promise<void>;
  warn(line: string): void;
}

/** Returns the real clock and timer. Once `signal` is aborted, a failed request is not retried. */
export function createRetryEnvironment(signal?: AbortSignal): RetryEnvironment {
  return {
    monotonicMs: () => performance.now(),
    pause: (ms) => sleep(ms, undefined, { signal }),
    warn: console.error,
  };
}

interface S3Request {
  readonly method: 'GET' | 'PUT' | 'DELETE';
  /** A file path relative to the store, or the directory that `query` lists. */
  readonly path: string;
  readonly query?: Readonly<Record<string, string>>;
  readonly headers?: Readonly<Record<string, string>>;
  readonly body?: Uint8Array;
}

export class S3Store implements BackupStore {
  readonly name: string;
  private readonly settings: S3Settings;
  private readonly http: HttpClient;
  private readonly credentials: CredentialSource;
  private readonly retryEnvironment: RetryEnvironment;
  private hasServiceReplied = false;
  private hasExhaustedRetries = false;
  private acceptsConditions = true;

  /** `name` is s3://BUCKET/PATH. Throws UsageError if it or an environment variable is malformed. */
  constructor(name: string, environment: Environment, host = createRetryEnvironment()) {
    this.name = name;
    this.settings = parseS3Settings(name, environment);
    this.http = new HttpClient(environment);
    this.credentials = new CredentialSource(
      environment,
      this.settings.region,
      this.http,
      (line) => {
        host.warn(line);
      },
    );
    this.retryEnvironment = host;
  }

  async list(directory: string): Promise<ReadonlyMap<string, number>> {
    const path = directory === '' ? '' : `${directory}/`;
    const prefix = this.settings.objectKeyPrefix + path;
    const found = new Map<string, number>();
    const tokens = new Set<string>();
    for (let token: string | undefined; ;) {
      const from = token === undefined ? {} : { 'continuation-token': token };
      const query = { ...from, delimiter: '/', 'list-type': '2', prefix };
      const { entries, next } = await this.sendWithRetries(
        { method: 'GET', path, query },
        (reply) => {
          const page = parseListingPage(reply);
          const isRepeated = page.next !== undefined && tokens.has(page.next);
          if (isRepeated || page.entries.some(([key]) => !key.startsWith(prefix)))
            throw new S3Failure('the reply does not match the requested listing', true);
          return page;
        },
      );
      // Skip the empty object that web consoles create to represent a directory.
      for (const [key, bytes] of entries)
        if (key !== prefix) found.set(key.slice(prefix.length), bytes);
      if (next === undefined) return found;
      tokens.add((token = next));
    }
  }

  read(path: string, part?: FilePart): Promise<Buffer | undefined> {
    const { from = 0, length = Infinity } = part ?? {};
    // HTTP cannot express an empty range.
    const last = from + Math.max(length, 1) - 1;
    const headers = part === undefined ? {} : { range: `bytes=${from}-${last}` };
    return this.sendWithRetries({ method: 'GET', path, headers }, (reply) => {
      // Status 416 means that the object ends before the requested range.
      if (reply.status === 416) return Buffer.alloc(0);
      if (isObjectNotFound(reply)) return undefined;
      requireObject(reply);
      return extractRange(reply, from, length);
    });
  }

  measureAgeMs(path: string): Promise<number | undefined> {
    return this.sendWithRetries({ method: 'GET', path }, (reply) => {
      if (isObjectNotFound(reply)) return undefined;
      requireObject(reply);
      const parseTime = (header: string): number => Date.parse(reply.headers.get(header) ?? '');
      const ageMs = parseTime('date') - parseTime('last-modified');
      return Number.isNaN(ageMs) ? undefined : ageMs;
    });
  }

  write(path: string, body: Uint8Array): Promise<void> {
    return this.sendWithRetries(this.createPutRequest(path, body), requireStored);
  }

  create(path: string, body: Uint8Array): Promise<boolean> {
    return createAndReadBack(this, path, body, async () => {
      if (this.acceptsConditions && (await this.writeIfAbsent(path, body))) return;
      await this.write(path, body);
      // Only the success of the plain write proves that the service objected to the condition.
      if (this.acceptsConditions)
        this.retryEnvironment.warn(
          `warning: ${this.name} does not support conditional writes: never run two commands that write restore points to it`,
        );
      this.acceptsConditions = false;
    });
  }

  /** Writes an object unless it exists. Returns false if the service rejects such a request. */
  private writeIfAbsent(path: string, body: Uint8Array): Promise<boolean> {
    const request = this.createPutRequest(path, body, { 'if-none-match': '*' });
    return this.sendWithRetries(request, (reply) => {
      const { status } = reply;
      if (isUnsupported(reply)) return false;
      // Status 412, or 304 on some services, means that the object exists.
      if (status !== 412 && status !== 304) requireStored(reply);
      return true;
    });
  }

  private createPutRequest(
    path: string,
    body: Uint8Array,
    condition: S3Request['headers'] = {},
  ): S3Request {
    // Buckets with Object Lock reject an upload without this checksum.
    const md5 = createHash('md5').update(body).digest('base64');
    const headers = {
      'content-md5': md5,
      'content-type': 'application/octet-stream',
      ...this.settings.encryptionHeaders,
      ...condition,
    };
    return { method: 'PUT', path, headers, body };
  }

  remove(path: string): Promise<void> {
    return this.sendWithRetries({ method: 'DELETE', path }, (reply) => {
      if (!isObjectNotFound(reply)) requireConfirmation(reply);
    });
  }

  /**
   * Sends a request and retries transient failures with exponential backoff. The service may
   * execute a request twice.
   */
  private async sendWithRetries<T>(request: S3Request, accept: (reply: S3Reply) => T): Promise<T> {
    const { retryEnvironment } = this;
    const action = request.query === undefined ? request.method : 'LIST';
    let firstFailureMs: number | undefined;
    const backoff = new Backoff(firstBackoffMs, backoffMsMax);
    for (;;)
      try {
        const result = accept(await this.send(request));
        this.hasExhaustedRetries = false;
        return result;
      } catch (error) {
        if (!(error instanceof S3Failure)) throw error;
        const text = `${this.name}: ${action} ${request.path || '/'}: ${error.message}`;
        if (!error.isTransient) throw new Error(text, { cause: error });
        firstFailureMs ??= retryEnvironment.monotonicMs();
        const failingMs = retryEnvironment.monotonicMs() - firstFailureMs;
        if (
          failingMs >=
          (this.hasServiceReplied && !this.hasExhaustedRetries ? retryMsMax : shortRetryMsMax)
        ) {
          this.hasExhaustedRetries = true;
          throw new Error(`${text} (given up after ${Math.round(failingMs / 1000)} s)`, {
            cause: error,
          });
        }
        const backoffMs = backoff.nextMs();
        retryEnvironment.warn(`warning: ${text} (next attempt in ${backoffMs / 1000} s)`);
        await retryEnvironment.pause(backoffMs);
      }
  }

  /**
   * Sends a request. After a refusal, it is sent once more if the credentials have changed. Only
   * once, because a role gets new credentials on every call, even if it lacks the permission.
   */
  private async send(request: S3Request): Promise<S3Reply> {
    const credentials = await this.credentials.get();
    let reply = await this.sendSigned(request, credentials);
    if (!refusalStatuses.includes(reply.status)) return reply;
    const replacement = await this.credentials.replace(credentials);
    if (replacement !== undefined) reply = await this.sendSigned(request, replacement);
    // The program that renews the temporary key in a profile may be late.
    if (isTokenExpired(reply) && this.credentials.isRenewable)
      throw new S3Failure('the credentials of the profile or role have expired', true);
    return reply;
  }

  private async sendSigned(
    { method, path, query, headers = {}, body }: S3Request,
    credentials: Credentials,
  ): Promise<S3Reply> {
    const { bucketUrl, objectKeyPrefix, region } = this.settings;
    const key = (objectKeyPrefix + path).split('/').map(escapeUri).join('/');
    const pairs = Object.entries(query ?? {}).map(([name, value]) => `${name}=${escapeUri(value)}`);
    const url = new URL(`${bucketUrl}/${query ? `?${pairs.join('&')}` : key}`);
    const request = { method, url, headers, body };
    const signed = await signRequest(request, { ...credentials, region }, Date.now());
    return this.http.send({ ...request, headers: Object.fromEntries(signed) }, () => {
      this.hasServiceReplied = true;
    });
  }
}

function isTokenExpired(reply: S3Reply): boolean {
  return (
    reply.status >= 400 &&
    ['ExpiredToken', 'TokenRefreshRequired'].includes(parseErrorCode(reply) ?? '')
  );
}

function isUnsupported(reply: S3Reply): boolean {
  const codes = ['NotImplemented', 'InvalidArgument', 'InvalidRequest', 'UnsupportedHeader'];
  return reply.status === 501 || codes.includes(parseErrorCode(reply) ?? '');
}
