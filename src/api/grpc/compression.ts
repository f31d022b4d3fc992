/**
 * Decompresses gRPC requests. The `grpc-encoding` header names the algorithm, and a flag on each
 * message says whether it is compressed.
 */
import { gunzip, inflate } from 'node:zlib';
import { notAppliedError, tooLargeError, type KvError } from '../../runtime/errors.js';
import { ProtocolError } from '../../wire/protocol-errors.js';

/** The value of the `grpc-accept-encoding` header, which is sent with every error response. */
export const acceptedEncodings = 'identity,deflate,gzip';

const decompressorsByEncoding: Readonly<Record<string, typeof gunzip>> = {
  gzip: gunzip,
  deflate: inflate,
};

export interface CompressedMessage {
  readonly bytes: Uint8Array;
  /** The value of the request's `grpc-encoding` header. */
  readonly encoding: string | undefined;
  /** The maximum size of the message after decompression. */
  readonly bytesMax: number;
}

/** Decompresses a message, and calls `done` exactly once with the result or an error. */
export function decompress(
  { bytes, encoding = 'identity', bytesMax }: CompressedMessage,
  done: (error: KvError | undefined, message: Uint8Array) => void,
): void {
  const algorithm = Object.hasOwn(decompressorsByEncoding, encoding)
    ? decompressorsByEncoding[encoding]
    : undefined;
  if (algorithm === undefined) {
    done(unknownEncodingError(encoding), bytes);
    return;
  }
  algorithm(bytes, { maxOutputLength: bytesMax }, (error, message) => {
    if (error === null) done(undefined, message);
    else if ('code' in error && error.code === 'ERR_BUFFER_TOO_LARGE')
      done(decompressedTooLargeError(bytesMax), bytes);
    else
      done(
        new ProtocolError(
          'INTERNAL',
          `the message is not ${encoding}, as its header says: ${error.message}`,
        ),
        bytes,
      );
  });
}

function unknownEncodingError(encoding: string): KvError {
  return notAppliedError(
    'KV_UNIMPLEMENTED',
    `a request compressed with '${encoding.slice(0, 64)}': this server takes ${acceptedEncodings}`,
  );
}

function decompressedTooLargeError(limit: number): KvError {
  return tooLargeError(
    `request is more than ${limit} bytes after decompression, which is the limit`,
    { limit },
  );
}
