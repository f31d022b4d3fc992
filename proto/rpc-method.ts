/**
 * The types of codecs and RPC methods. They are separate from definitions.ts so that the client's type declarations do
 * not depend on grpc-js, which `quorate-client` does not install.
 */

/** Encodes and decodes the protobuf messages of one type. */
export interface Codec<T> {
  encode(message: T): Uint8Array;
  /** Throws on malformed bytes. Byte fields of the result alias `bytes`. */
  decode(bytes: Uint8Array): T;
}

/** Describes a gRPC method: its path and the codecs of its request and reply. */
export interface RpcMethod<Request extends object, Reply extends object> {
  /** The HTTP/2 path, such as "/quorate.v1.KV/Put". */
  readonly path: string;
  readonly request: Codec<Request>;
  readonly reply: Codec<Reply>;
}
