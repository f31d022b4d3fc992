/** Generates docs/reference/rpcs.md from the .proto files and the table of RPCs. */
import { readFileSync } from 'node:fs';
import { basename, join } from 'node:path';
import protobuf from 'protobufjs';
import { protoDirectory } from '../../proto/files.js';
import { rpcsByPath, type RpcOptions, type RpcPermission } from '../../src/wire/rpc.js';
import { apiFiles, getLocalName, isDeclaredOptional, loadSchema } from '../protos/schema.js';
import { escapeText, formatCode, renderPage, renderTable } from './markdown.js';

const permissionMeanings: Readonly<Record<RpcPermission, string>> = {
  keys: 'A user with the read or write permission for each key of the request',
  user: 'Any authenticated user',
  backup: 'A user with a role that has `--backup`',
  operate: 'A user with a role that has `--operate`',
  node: 'Only the nodes of the cluster',
};

const introduction = `This page lists the services of the package \`quorate.v1\`, and the messages with which applications call KV. The
[.proto files](../../proto/quorate/v1/) describe all other messages.
The [gRPC guide](../develop/grpc.md) explains how to call them, and [errors](errors.md) lists the error codes.

If [access control](../operate/security.md) is enabled, each RPC requires one of the following permissions, and the RPCs that are marked
as audited are written to the log with their caller's name. Each language names the fields in its own way: the TypeScript
client writes \`ttl_ms\` as \`ttlMs\`.`;

export function renderRpcsPage(): string {
  const { services, messages, enums } = loadSchema({ keepCase: true });
  const ordered = apiFiles.flatMap((file) =>
    services.filter((one) => one.filename?.endsWith(file)),
  );
  const publicTypes = findPublicTypes(services);
  const listPublic = <T extends protobuf.ReflectionObject>(all: readonly T[]): readonly T[] =>
    all.filter((one) => publicTypes.has(one)).sort((a, b) => a.name.localeCompare(b.name, 'en'));
  return renderPage('RPCs', [
    introduction,
    renderTable(
      ['permission', 'who may call the RPC'],
      Object.entries(permissionMeanings).map(([name, meaning]) => [formatCode(name), meaning]),
    ),
    ...ordered.flatMap(renderService),
    '## Messages',
    ...listPublic(messages).flatMap(renderMessage),
    '## Enums',
    ...listPublic(enums).flatMap(renderEnum),
  ]);
}

function getOptions(method: protobuf.Method): RpcOptions {
  const options = rpcsByPath.get(`/${method.parent?.fullName.slice(1)}/${method.name}`);
  if (options === undefined) throw new Error(`${method.fullName} has no row in src/wire/rpc.ts`);
  return options;
}

/** Returns true for the RPCs whose messages the page describes. */
function isForApplications(method: protobuf.Method): boolean {
  return method.parent?.name === 'KV' && getOptions(method).permission !== 'node';
}

/** Returns the messages and enums that occur in the RPCs for applications. */
function findPublicTypes(
  services: readonly protobuf.Service[],
): ReadonlySet<protobuf.ReflectionObject | null> {
  const types = new Set<protobuf.ReflectionObject | null>(
    services.flatMap((service) => [
      // A client may decode the bytes of a token to merge it with another.
      service.lookupType('SessionToken'),
      ...service.methodsArray
        .filter(isForApplications)
        .flatMap((method) => [method.resolvedRequestType, method.resolvedResponseType]),
    ]),
  );
  // The loop also visits the types that it adds.
  for (const type of types)
    if (type instanceof protobuf.Type)
      for (const field of type.fieldsArray) types.add(field.resolvedType);
  return types;
}

function renderService(service: protobuf.Service): readonly string[] {
  const file = apiFiles.find((one) => service.filename?.endsWith(one)) ?? '';
  const fileComment = /^(\/\/.*\n)*/.exec(readFileSync(join(protoDirectory, file), 'utf8'))?.[0];
  const rows = service.methodsArray.map((method) => {
    const { permission, audited = false } = getOptions(method);
    const formatType = (name: string, isStream = false): string =>
      `${isStream ? 'stream of ' : ''}${isForApplications(method) ? formatLink(name) : name}`;
    return [
      formatCode(method.name),
      formatType(method.requestType, method.requestStream),
      formatType(method.responseType, method.responseStream),
      `${formatCode(permission)}${audited ? ', audited' : ''}`,
      formatCell(method.comment),
    ];
  });
  return [
    `## ${service.name}`,
    ...formatParagraphs(fileComment?.replace(/^\/\/ ?/gm, '')),
    ...formatParagraphs(service.comment),
    `The service is defined in [${formatCode(basename(file))}](../../proto/${file}).`,
    renderTable(['RPC', 'request', 'reply', 'permission', 'description'], rows),
  ];
}

function renderMessage(message: protobuf.Type): readonly string[] {
  const rows = message.fieldsArray.map((field) => [
    formatCode(field.name),
    String(field.id),
    formatFieldType(field),
    // A field such as `header` has no comment, because its type explains it.
    formatCell(field.comment ?? field.resolvedType?.comment?.split(/(?<=\.)\s/)[0]),
  ]);
  return [
    `### ${getLocalName(message)}`,
    ...formatParagraphs(message.comment),
    rows.length === 0
      ? 'This message has no fields.'
      : renderTable(['field', 'number', 'type', 'description'], rows),
  ];
}

function formatFieldType(field: protobuf.Field): string {
  const type = field.resolvedType ? formatLink(getLocalName(field.resolvedType)) : field.type;
  if (field.repeated) return `repeated ${type}`;
  if (isDeclaredOptional(field)) return `optional ${type}`;
  return field.partOf === null ? type : `${type}, in oneof ${formatCode(field.partOf.name)}`;
}

function renderEnum(definition: protobuf.Enum): readonly string[] {
  const rows = Object.entries(definition.values).map(([name, value]) => [
    formatCode(name),
    String(value),
    formatCell(definition.comments[name]),
  ]);
  return [
    `### ${getLocalName(definition)}`,
    ...formatParagraphs(definition.comment),
    renderTable(['value', 'number', 'description'], rows),
  ];
}

type Comment = string | null | undefined;

const formatLink = (name: string): string => `[${name}](#${name.replace('.', '').toLowerCase()})`;

const formatCell = (comment: Comment): string => escapeText(comment ?? '').replace(/\n+/g, ' ');

const formatParagraphs = (comment: Comment): readonly string[] =>
  comment ? [escapeText(comment.trim())] : [];
