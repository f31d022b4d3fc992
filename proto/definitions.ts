/** Provides the message codecs and grpc-js service definitions of the .proto files. */
import { readFileSync } from 'node:fs';
import type { MethodDefinition, ServiceDefinition } from '@grpc/grpc-js';
import { protobuf, schema } from './embedded.js';
import type { Codec, RpcMethod } from './rpc-method.js';
import type { RpcMessages } from './services.js';

export type { Codec, RpcMethod };

const emptyBuffer = Buffer.alloc(0);

/**
 * Sets the values that absent fields decode to: an empty Buffer for bytes, and null for oneof
 * members and optional fields. By default protobufjs uses an empty array for bytes, and gives an
 * absent oneof member the default of its type, which is indistinguishable from a value that was
 * sent.
 */
function setFieldDefaults(type: protobuf.Type): void {
  for (const field of type.fieldsArray) {
    const value = field.partOf !== null ? null : emptyBuffer;
    if (value === emptyBuffer && (field.type !== 'bytes' || field.repeated)) continue;
    Object.defineProperty(type.ctor.prototype, field.name, { value, writable: true });
  }
}

const preparedTypes = new Set<protobuf.Type>();

/** Prepares a type on its first use, because generating the classes of all types would slow every start. */
function prepareType(type: protobuf.Type): protobuf.Type {
  if (preparedTypes.has(type)) return type;
  preparedTypes.add(type);
  setFieldDefaults(type);
  for (const { resolvedType } of type.fieldsArray)
    if (resolvedType instanceof protobuf.Type) prepareType(resolvedType);
  return type;
}

const root = protobuf.Root.fromJSON(schema).resolveAll();

/** Returns the protobufjs reflection object of a message type, given its fully qualified name. */
export function lookupMessageType(name: string): protobuf.Type {
  return prepareType(root.lookupType(name));
}

/** Creates the codec of a message type. The compiler cannot verify that `T` is the type of `name`. */
export function createCodec<T extends object>(name: string): Codec<T> {
  return createCodecForType(root.lookupType(name));
}

/**
 * All messages are encoded in this one writer and then copied out. A new writer per message would
 * start with 128 bytes, and copy its content every time it doubles.
 */
let sharedWriter: protobuf.Writer | undefined;
const sharedWriterBytesMax = 256 * 1024;
/**
 * A longer message keeps the writer's buffer, because one more copy would block the event loop. The
 * unused end of that buffer was never written, so it takes no physical memory.
 */
const copiedMessageBytesMax = 4 * 1024 * 1024;

function encodeMessage(type: protobuf.Type, message: object): Uint8Array {
  const writer = sharedWriter ?? protobuf.Writer.create();
  // If encoding throws, the writer holds a partial message and must not be reused.
  sharedWriter = undefined;
  const bytes = type.encode(message, writer).finish(writer.len > copiedMessageBytesMax);
  if (bytes.length <= sharedWriterBytesMax) sharedWriter = writer.reset();
  return bytes;
}

function createCodecForType<T extends object>(type: protobuf.Type): Codec<T> {
  let prepared: protobuf.Type | undefined;
  return {
    encode: (message) => encodeMessage(type, message),
    // The cast is safe because protobufjs fills exactly the fields that the .proto file declares.
    decode: (bytes) => (prepared ??= prepareType(type)).decode(bytes) as unknown as T,
  };
}

/** Looks up a gRPC method by a name such as "KV/Put". */
export function lookupRpcMethod<Name extends keyof RpcMessages>(
  name: Name,
): RpcMethod<RpcMessages[Name]['request'], RpcMessages[Name]['reply']> {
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

/** Loads another .proto file, which must have no imports, and returns the grpc-js definition of one of its services. */
export function loadServiceDefinition(file: string, name: string): ServiceDefinition {
  const parsed = protobuf.parse(readFileSync(file, 'utf8')).root;
  parsed.resolveAll();
  return createServiceDefinition(parsed.lookupService(name));
}
