// Describes the package in the directory process.argv[2]: its declarations, and what it exports at run time.
// clientapi_test.go specifies the output.
'use strict';
const path = require('node:path');
const ts = require('typescript/ast');
const { API } = require('typescript/sync');

const dir = process.argv[2];
const manifest = require(path.join(dir, 'package.json'));

function say(symbol, prefix, ...facts) {
  for (const fact of facts) console.log(`${symbol}\t${prefix}${fact}`);
}

const oneLine = (node) => node.getText().replace(/\s+/g, '');
const types = (type) => (type && ts.isUnionTypeNode(type) ? [...type.types] : [type]).map((t) => (t ? oneLine(t) : 'any'));
const isOptional = (node) => node.questionToken ?? node.postfixToken;
const has = (node, kind) => node.modifiers?.some((modifier) => modifier.kind === kind);

/** An inline options type is described by its properties, so that it can grow. */
function describeInput(symbol, name, node) {
  if (!isOptional(node) && !node.dotDotDotToken) say(symbol, '!requires:', name);
  if (!ts.isTypeLiteralNode(node.type)) return say(symbol, `${name}:`, ...types(node.type));
  for (const member of node.type.members) describeInput(symbol, `${name}.${member.name.text}`, member);
}

function describeMember(owner, member) {
  const symbol = `${owner}${has(member, ts.SyntaxKind.StaticKeyword) ? '.' : '#'}${member.name?.text ?? 'constructor'}`;
  say(symbol, '', 'declared');
  member.parameters?.forEach((parameter, i) => describeInput(symbol, i, parameter));
  if (member.parameters || ts.isPropertyDeclaration(member) || has(member, ts.SyntaxKind.ReadonlyKeyword)) {
    if (member.type) say(symbol, '!returns:', ...types(member.type), ...(isOptional(member) ? ['undefined'] : []));
  } else {
    say(symbol, 'accepts:', ...types(member.type));
  }
  // Only the package creates jobs and counts, so they can get further properties.
  if (ts.isPropertySignatureDeclaration(member) && !isOptional(member) && !['Job', 'Counts'].includes(owner)) {
    say(owner, '!requires:', member.name.text);
  }
}

const compiler = new API();
const source = compiler.createSourceFileFromFile(path.join(dir, manifest.types)).sourceFile;
for (const node of source.statements.filter((statement) => statement.name && has(statement, ts.SyntaxKind.ExportKeyword))) {
  const name = node.name.text;
  say(name, '', 'declared');
  if (ts.isTypeAliasDeclaration(node)) say(name, 'accepts:', ...types(node.type));
  if (ts.isFunctionDeclaration(node)) describeMember('', node);
  for (const clause of node.heritageClauses ?? []) say(name, 'extends:', ...clause.types.map(oneLine));
  for (const member of node.members ?? []) describeMember(name, member);
}

for (const [name, value] of Object.entries(require(dir))) {
  say(name, '', 'exported');
  for (let base = Object.getPrototypeOf(value); base?.name; base = Object.getPrototypeOf(base)) say(name, 'is:', base.name);
  const declared = source.statements.find((node) => node.name?.text === name)?.members ?? [];
  for (const method of declared.filter(ts.isMethodDeclaration).map((member) => member.name.text)) {
    if (typeof (value.prototype[method] ?? value[method]) === 'function') say(`${name}#${method}`, '', 'implemented');
  }
}
compiler.close();

say('package.json', '', `name:${manifest.name}`, `type:${manifest.type}`, `!requires:engines${manifest.engines.node}`);
say('package.json', '!requires:', ...Object.keys(manifest.dependencies ?? {}));
say('package.json', 'bin:', ...Object.keys(manifest.bin));
say('package.json', 'exports:', ...Object.keys(manifest.exports));
