/**
 * Loads the .proto files at run time, and provides message codecs and grpc-js service definitions.
 * The module searches its parent directories for the files, so it works from both the source tree
 * and the compiled tree.
 */
import { existsSync } from 'node:fs';
import { dirname, join } from 'node:path';
import protobuf from 'protobufjs';
import type { MethodDefinition, ServiceDefinition } from '@grpc/grpc-js';
import type { Codec, RpcMethod } from './rpc-method.js';

export type { Codec, RpcMethod };

// Decode 64-bit fields as plain numbers: decoding a 64-entry append took 37 us with Long objects
// and 8 us without. Terms, indexes and times are safe integers (at a million increments a second,
// 2^53 lasts 285 years). This setting affects only our copy of protobufjs; grpc-js has its own.
Reflect.set(protobuf.util, 'Long', undefined);
protobuf.configure();

function findProtoDirectory(directory: string): string {
  const candidate = join(directory, 'proto');
  if (existsSync(join(candidate, 'quorate/v1/kv.proto'))) return candidate;
  const parent = dirname(directory);
  if (parent === directory)
    throw new Error(`proto/quorate/v1/kv.proto not found above ${import.meta.dirname}`);
  return findProtoDirectory(parent);
}

/** The directory that contains the .proto files. */
export const protoDirectory = findProtoDirectory(import.meta.dirname);

/** The paths of the .proto files, relative to `protoDirectory`. */
export const protoFiles = [
  'quorate/v1/kv.proto',
  'quorate/v1/admin.proto',
  'quorate/v1/topology.proto',
  'quorate/v1/backup.proto',
  'quorate/v1/peer.proto',
  'quorate/v1/errors.proto',
] as const;

const emptyBuffer = Buffer.alloc(0);

function loadProtoFiles(): protobuf.Root {
  const root = new protobuf.Root();
  root.resolvePath = (_origin, target) =>
    target.startsWith('google/protobuf/') || target.startsWith(protoDirectory)
      ? target
      : join(protoDirectory, target);
  root.loadSync([...protoFiles, 'google/rpc/status.proto']);
  root.resolveAll();
  setFieldDefaults(root);
  return root;
}

/**
 * Sets the values that absent fields decode to: an empty Buffer for bytes, and null for oneof
 * members and optional fields. By default protobufjs uses an empty array for bytes, and gives an
 * absent oneof member the default of its type, which is indistinguishable from a value that was
 * sent.
 */
function setFieldDefaults(namespace: protobuf.NamespaceBase): void {
  for (const nested of namespace.nestedArray) {
    if (nested instanceof protobuf.Type) {
      for (const field of nested.fieldsArray) {
        const value = field.partOf !== null ? null : emptyBuffer;
        if (value === emptyBuffer && (field.type !== 'bytes' || field.repeated)) continue;
        Object.defineProperty(nested.ctor.prototype, field.name, { value, writable: true });
      }
    }
    if (nested instanceof protobuf.Namespace) setFieldDefaults(nested);
  }
}

const root = loadProtoFiles();

/** Returns the protobufjs reflection object of a message type, given its fully qualified name. */
export function lookupMessageType(name: string): protobuf.Type {
  return root.lookupType(name);
}

/**
 * Creates the codec of a message type. The compiler cannot verify that `T` matches the .proto file,
 * so a test does.
 */
export function createCodec<T extends object>(name: string): Codec<T> {
  return createCodecForType(root.lookupType(name));
}

/**
 * All messages are encoded in this one writer and then copied out. A new writer per message would
 * start with 128 bytes, and copy its content every time it doubles.
 */
let sharedWriter: protobuf.Writer | undefined;
const sharedWriterBytesMax = 256 * 1024;

function encodeMessage(type: protobuf.Type, message: object): Uint8Array {
  const writer = sharedWriter ?? protobuf.Writer.create();
  // If encoding throws, the writer holds a partial message and must not be reused.
  sharedWriter = undefined;
  const bytes = type.encode(message, writer).finish();
  if (bytes.length <= sharedWriterBytesMax) sharedWriter = writer.reset();
  return bytes;
}

function createCodecForType<T extends object>(type: protobuf.Type): Codec<T> {
  return {
    encode: (message) => encodeMessage(type, message),
    // The cast is safe because protobufjs fills exactly the fields that the .proto file declares.
    decode: (bytes) => type.decode(bytes) as unknown as T,
  };
}

/**
 * Looks up a gRPC method by a name such as "KV/Put". As with `createCodec`, the compiler cannot
 * verify the message types.
 */
export function lookupRpcMethod<Request extends object, Reply extends object>(
  name: `${'KV' | 'Admin' | 'Backup'}/${string}`,
): RpcMethod<Request, Reply> {
  const [service = '', method = ''] = name.split('/');
  const found = root.lookupService(`quorate.v1.${service}`).methods[method];
  if (found === undefined) throw new Error(`proto/ has no call ${name}`);
  return {
    path: `/quorate.v1.${name}`,
    request: createCodec(`quorate.v1.${found.requestType}`),
    reply: createCodec(`quorate.v1.${found.responseType}`),
  };
}

const toBuffer = (bytes: Uint8Array): Buffer =>
  Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length);

function createMethodDefinition(
  service: protobuf.Service,
  method: protobuf.Method,
): MethodDefinition<object, object> {
  const request = createCodecForType<object>(service.lookupType(method.requestType));
  const reply = createCodecForType<object>(service.lookupType(method.responseType));
  return {
    path: `/${service.fullName.replace(/^\./, '')}/${method.name}`,
    requestStream: method.requestStream ?? false,
    responseStream: method.responseStream ?? false,
    requestSerialize: (message) => toBuffer(request.encode(message)),
    requestDeserialize: (bytes) => request.decode(bytes),
    responseSerialize: (message) => toBuffer(reply.encode(message)),
    responseDeserialize: (bytes) => reply.decode(bytes),
    originalName: method.name.charAt(0).toLowerCase() + method.name.slice(1),
  };
}

function createServiceDefinition(service: protobuf.Service): ServiceDefinition {
  const methods = service.methodsArray.map((method) => [
    method.name,
    createMethodDefinition(service, method),
  ]);
  return Object.fromEntries(methods) as ServiceDefinition;
}

/** Returns the grpc-js definition of a service in the package quorate.v1. */
export function serviceDefinition(name: 'KV' | 'Admin' | 'Topology' | 'Backup'): ServiceDefinition {
  return createServiceDefinition(root.lookupService(`quorate.v1.${name}`));
}

/** Loads another .proto file and returns the grpc-js definition of one of its services. */
export function loadServiceDefinition(file: string, name: string): ServiceDefinition {
  return createServiceDefinition(protobuf.loadSync(file).lookupService(name));
}
