/**
 * Parses S3 replies, which are listings, byte ranges or errors, and adds troubleshooting hints to error
 * messages.
 */
import { messageOf } from '../../runtime/errors.js';

export interface S3Reply {
  readonly status: number;
  /** The headers, by their names in lower case. */
  readonly headers: ReadonlyMap<string, string>;
  readonly body: Buffer;
}

/** Reports a failed S3 request. */
export class S3Failure extends Error {
  override readonly name = 'S3Failure';
  /** True if the same request may succeed later. */
  readonly isTransient: boolean;

  constructor(message: string, isTransient: boolean) {
    super(message);
    this.isTransient = isTransient;
  }
}

export interface ListingPage {
  /** Object keys with their sizes, and common prefixes with size 0. */
  readonly entries: readonly (readonly [key: string, bytes: number])[];
  /** The continuation token, or undefined on the last page. */
  readonly next: string | undefined;
}

/**
 * Parses a ListObjectsV2 page, and throws if it is incomplete. Proxies may send errors with status
 * 200.
 */
export function parseListingPage(reply: S3Reply): ListingPage {
  const xml = reply.body.toString();
  if (reply.status !== 200 || parseErrorCode(reply) !== undefined)
    throw createServiceFailure(reply);
  const incomplete = new S3Failure('the reply is not a complete list of objects', true);
  const [result = ''] = findElements(xml, 'ListBucketResult');
  const isTruncated = readElementText(result, 'IsTruncated');
  const next =
    isTruncated === 'true' ? readElementText(result, 'NextContinuationToken') : undefined;
  if (isTruncated !== 'false' && (next ?? '') === '') throw incomplete;
  const objects = findElements(result, 'Contents').map((object) => {
    const [key, size = ''] = [readElementText(object, 'Key'), readElementText(object, 'Size')];
    if (key === undefined || !/^\d+$/.test(size)) throw incomplete;
    return [key, Number(size)] as const;
  });
  const prefixes = findElements(result, 'CommonPrefixes')
    .flatMap((group) => findElements(group, 'Prefix'))
    .map((prefix) => [unescapeXml(prefix), 0] as const);
  return { entries: [...objects, ...prefixes], next };
}

/**
 * Returns the requested bytes of a successful GET, and throws if the reply lacks some that the
 * object has. Content-Range decides where the body starts, because some services send a range with
 * status 200, and a proxy may send more than was requested.
 */
export function extractRange(
  { status, headers, body }: S3Reply,
  from: number,
  length: number,
): Buffer {
  const range = headers.get('content-range');
  if (range === undefined) return body.subarray(status === 206 ? 0 : from).subarray(0, length);
  const [, first, last, total] = /^bytes[ =](\d+)-(\d+)\/(\d+|\*)$/i.exec(range) ?? [];
  const start = Number(first);
  const objectBytes = total === '*' ? Number(last) + 1 : Number(total);
  const end = Math.min(Number(last) + 1, objectBytes);
  const coversRequest = start <= from && end >= Math.min(from + length, objectBytes);
  if (coversRequest && body.length === end - start)
    return body.subarray(from - start).subarray(0, length);
  throw new S3Failure(
    `the reply has ${body.length} bytes with Content-Range '${range}', which does not match the request`,
    true,
  );
}

export function parseErrorCode({ body }: S3Reply): string | undefined {
  return readElementText(findElements(body.toString(), 'Error')[0] ?? '', 'Code');
}

/**
 * Throws unless a reply to a GET has an object. Gateways also send their own pages with status 200.
 * Such a page is HTML, or is text without the headers that describe a stored object.
 */
export function requireObject(reply: S3Reply): void {
  const { status, headers } = reply;
  if (status !== 200 && status !== 206) throw createServiceFailure(reply);
  if (headers.has('x-amz-request-id') || headers.has('content-range')) return;
  const type = headers.get('content-type') ?? '';
  const isStored = headers.has('etag') || headers.has('last-modified');
  if (/html/i.test(type) || (!isStored && /text|json|xml/i.test(type)))
    throw new S3Failure(`${status} with a page of type ${type}: ${gatewayHint}`, true);
}

/** Throws unless the service has executed a PUT or DELETE, which it confirms without a body. */
export function requireConfirmation(reply: S3Reply): void {
  if (reply.status >= 300 || reply.body.toString().trim() !== '') throw createServiceFailure(reply);
}

/**
 * Throws unless the service has stored the object of a PUT. A gateway can answer with an empty 200
 * too, but only the service knows the object's ETag.
 */
export function requireStored(reply: S3Reply): void {
  requireConfirmation(reply);
  if (!reply.headers.has('etag'))
    throw new S3Failure(`${reply.status} without the ETag of the object: ${gatewayHint}`, true);
}

/** Only the service's own code proves that an object is absent, because gateways send 404 too. */
export function isObjectNotFound(reply: S3Reply): boolean {
  return reply.status === 404 && parseErrorCode(reply) === 'NoSuchKey';
}

const gatewayHint = 'if this persists, check AWS_ENDPOINT_URL, and any gateway before the service';

const transientCodes: ReadonlySet<string | undefined> = new Set([
  // A reply without a code comes from a gateway, and not from the service.
  undefined,
  'RequestTimeout',
  'SlowDown',
  'InternalError',
  'ServiceUnavailable',
  'OperationAborted',
  'ConditionalRequestConflict',
  // The following codes mean that the request body was corrupted in transit.
  'BadDigest',
  'IncompleteBody',
  'XAmzContentSHA256Mismatch',
]);

const hintsByErrorCode: ReadonlyMap<string | undefined, string> = new Map([
  [undefined, gatewayHint],
  ['NoSuchBucket', 'create the bucket, or check its name and AWS_ENDPOINT_URL'],
  ['SignatureDoesNotMatch', 'check AWS_SECRET_ACCESS_KEY'],
  ['InvalidAccessKeyId', 'check AWS_ACCESS_KEY_ID; temporary credentials need AWS_SESSION_TOKEN'],
  ['InvalidToken', 'check AWS_SESSION_TOKEN'],
  ['ExpiredToken', 'AWS_SESSION_TOKEN is never renewed, so use a role (docs/operate/s3.md)'],
  ['RequestTimeTooSkewed', "correct this machine's clock"],
  ['AccessDenied', 'check the credentials, and their permissions (docs/operate/s3.md)'],
]);

/** Converts an error reply to an S3Failure with the service's code and message, and a remedy. */
export function createServiceFailure(reply: S3Reply): S3Failure {
  const { status, headers } = reply;
  const [xml, code] = [reply.body.toString(), parseErrorCode(reply)];
  const region = headers.get('x-amz-bucket-region') ?? readElementText(xml, 'Region');
  // A region in the reply does not prove that the configured region is wrong, because S3 includes
  // it in other replies too.
  const isWrongRegion = (status >= 300 && status < 400) || code === 'AuthorizationHeaderMalformed';
  const remedy = isWrongRegion
    ? `set AWS_REGION to ${region ?? 'the region of the bucket'}`
    : hintsByErrorCode.get(code);
  const parts = [
    `${status} ${code ?? 'without an error code'}`,
    readElementText(xml, 'Message'),
    remedy,
  ];
  const isTransient =
    (status >= 500 && status !== 501) || [408, 429].includes(status) || transientCodes.has(code);
  return new S3Failure(parts.filter((part) => (part ?? '') !== '').join(': '), isTransient);
}

/**
 * Converts a network error to an S3Failure. `fetch` only says "fetch failed", and puts the reason
 * in `cause`.
 */
export function createNetworkFailure(error: unknown, origin: string): S3Failure {
  let cause = error;
  while (cause instanceof Error && cause.cause !== undefined) cause = cause.cause;
  const code = String((cause as NodeJS.ErrnoException).code);
  const reason = `no reply from ${origin}: ${messageOf(cause).trim() || code}`;
  if (/SELF_SIGNED|UNABLE_TO_(VERIFY|GET_ISSUER)/.test(code))
    return new S3Failure(`${reason}: set NODE_EXTRA_CA_CERTS to the certificate of its CA`, false);
  return new S3Failure(reason, !/CERT|WRONG_VERSION_NUMBER/.test(code));
}

/**
 * Returns the content of each XML element with this name. S3 never nests elements of the same name.
 */
function findElements(xml: string, name: string): readonly string[] {
  const element = new RegExp(`<${name}(?:\\s[^>]*)?>(.*?)</${name}>`, 'gs');
  return Array.from(xml.matchAll(element), ([, content = '']) => content);
}

function readElementText(xml: string, name: string): string | undefined {
  return findElements(xml, name).map(unescapeXml)[0];
}

const xmlEntities: Readonly<Record<string, string>> = {
  amp: '&',
  lt: '<',
  gt: '>',
  quot: '"',
  apos: "'",
};

function unescapeXml(text: string): string {
  return text.replaceAll(
    /&(amp|lt|gt|quot|apos|#\d{1,6}|#x[0-9a-fA-F]{1,5});/g,
    (_, name: string) => xmlEntities[name] ?? String.fromCodePoint(Number(name.replace('#', '0'))),
  );
}
