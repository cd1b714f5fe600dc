// Prints the public items of the TypeScript SDK in a directory, as the items of signatures.py.
//
// sdk/typescript/surface runs this file in a directory from which the locked compiler can be imported.
//
// An interface is listed by how programs use it. As an input it may accept more and must not require more. As an
// output it may gain properties. The two roles swap in the parameters of a callback.

import { readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { join } from "node:path";

const ts = createRequire(join(process.cwd(), "index.js"))("typescript");
const sdk = process.argv[2];

const modules = Object.entries(JSON.parse(readFileSync(join(sdk, "package.json"), "utf8")).exports).map(
  ([path, target]) => [`galoo${path.slice(1)}`, join(sdk, target.default.replace(/dist\/(.*)\.js$/, "src/$1.ts"))],
);
const options = { strict: true, target: ts.ScriptTarget.ES2022, module: ts.ModuleKind.NodeNext, types: [] };
const program = ts.createProgram(modules.map(([, file]) => file), options);
const checker = program.getTypeChecker();

const lines = new Set();
/** The roles in which each declaration has been listed. */
const listed = new Map();

const resolve = (symbol) => (symbol.flags & ts.SymbolFlags.Alias ? checker.getAliasedSymbol(symbol) : symbol);
const isOwn = (node) => node !== undefined && node.getSourceFile().fileName.startsWith(join(sdk, "src"));
const typeText = (type) => checker.typeToString(type, undefined, ts.TypeFormatFlags.NoTruncation);
const isOptional = (symbol) => (symbol.flags & ts.SymbolFlags.Optional) !== 0;

function isPublic(node) {
  const isHidden = ts.getCombinedModifierFlags(node) & ts.ModifierFlags.NonPublicAccessibilityModifier;
  const isInternal = ts.getJSDocTags(node).some((tag) => tag.tagName.text === "internal");
  return !isHidden && !isInternal && !(node.name && ts.isPrivateIdentifier(node.name));
}

/** Lists the SDK's types that a type annotation refers to. */
function follow(node, isInput) {
  const name = ts.isTypeReferenceNode(node) ? checker.getSymbolAtLocation(node.typeName) : undefined;
  if (name) listSymbol(resolve(name), isInput);
  ts.forEachChild(node, (child) => {
    follow(child, ts.isParameter(child) ? !isInput : isInput);
  });
}

/**
 * Returns the annotation of a declaration, or else its inferred type, whose unions have no stable order.
 *
 * An anonymous object type is spelled `inline`. Its properties are listed under `name`, so that it can gain more.
 */
function annotation(name, node, isInput, inferred = () => checker.getTypeAtLocation(node)) {
  if (!node.type) return typeText(inferred());
  follow(node.type, isInput);
  const substituteNode = (_, part) => {
    if (!ts.isTypeLiteralNode(part)) return part;
    listMembers(name, checker.getTypeAtLocation(part), isInput);
    return ts.factory.createTypeReferenceNode("inline");
  };
  const printer = ts.createPrinter({ removeComments: true }, { substituteNode });
  const text = printer.printNode(ts.EmitHint.Unspecified, node.type, node.getSourceFile()).replace(/\s+/g, " ");
  return ts.isFunctionTypeNode(node.type) ? `(${text})` : text;
}

function listSignature(name, signature, isConstructor = false) {
  const node = signature.declaration;
  if (node && (!isOwn(node) || !isPublic(node))) return;
  const parameters = (node?.parameters ?? []).map((parameter, index) => {
    const label = ts.isIdentifier(parameter.name) ? parameter.name.text : "_";
    const text = `${parameter.dotDotDotToken ? "*" : ""}${label}: ${annotation(`${name}(${index})`, parameter, true)}`;
    const hasLiteral = parameter.initializer && ts.isLiteralExpression(parameter.initializer);
    const initial = hasLiteral ? parameter.initializer.getText() : "...";
    return checker.isOptionalParameter(parameter) ? `${text} = ${initial}` : text;
  });
  const result = isConstructor ? "this" : annotation(`${name}()`, node, false, () => signature.getReturnType());
  lines.add(`${name}: function (${[...parameters, "/"].join(", ")}) -> ${result}`);
  node?.typeParameters?.forEach((parameter, index) => {
    lines.add(`${name}<${index}>: accepts ${parameter.constraint?.getText() ?? "unknown"}`);
  });
}

function listMembers(owner, type, isInput) {
  const properties = checker.getPropertiesOfType(type).filter((member) => isOwn(member.valueDeclaration));
  for (const member of properties.filter((member) => isPublic(member.valueDeclaration))) {
    const node = member.valueDeclaration;
    const name = `${owner}.${checker.symbolToString(member)}`;
    if (member.flags & ts.SymbolFlags.Method) {
      for (const signature of checker.getTypeOfSymbol(member).getCallSignatures()) listSignature(name, signature);
    } else {
      const absent = isOptional(member) && !isInput ? " | absent" : "";
      lines.add(`${name}: ${isInput ? "accepts" : "provides"} ${annotation(name, node, isInput)}${absent}`);
    }
  }
  for (const { declaration } of checker.getIndexInfosOfType(type).filter((info) => isOwn(info.declaration))) {
    const name = `${owner}[key]`;
    lines.add(`${name}: ${isInput ? "accepts" : "provides"} ${annotation(name, declaration, isInput)}`);
  }
  if (isInput) {
    const required = properties.filter((member) => !isOptional(member)).map((member) => member.name);
    lines.add(`${owner}: requires ${required.join(" | ")}`.trimEnd());
  }
}

function listClass(symbol) {
  const [instance, statics] = [checker.getDeclaredTypeOfSymbol(symbol), checker.getTypeOfSymbol(symbol)];
  const ancestors = (type) => (type.getBaseTypes() ?? []).flatMap((base) => [typeText(base), ...ancestors(base)]);
  if (ancestors(instance).length > 0) lines.add(`${symbol.name} bases: includes ${ancestors(instance).join(" | ")}`);
  for (const signature of statics.getConstructSignatures()) listSignature(`new ${symbol.name}`, signature, true);
  listMembers(`static ${symbol.name}`, statics, false);
  listMembers(symbol.name, instance, false);
}

function listAlias(symbol, node, isInput) {
  const target = ts.isTypeReferenceNode(node.type) && resolve(checker.getSymbolAtLocation(node.type.typeName));
  const type = checker.getDeclaredTypeOfSymbol(symbol);
  if (target && isOwn(target.declarations[0]) && !node.type.typeArguments) {
    lines.add(`${symbol.name}: alias ${target.name}`);
    listSymbol(target, isInput);
  } else if (type.isUnion() && type.types.every((variant) => variant.isIntersection())) {
    // A tagged union is listed by property, so that it can gain a variant.
    const values = new Map();
    for (const member of type.types.flatMap((variant) => variant.getProperties())) {
      const name = `${symbol.name}.${member.name}`;
      values.set(name, [...(values.get(name) ?? []), annotation(name, member.valueDeclaration, isInput)]);
    }
    for (const [name, texts] of values) lines.add(`${name}: includes ${[...new Set(texts)].join(" | ")}`);
  } else {
    lines.add(`${symbol.name}: includes ${annotation(symbol.name, node, isInput)}`);
  }
}

function listSymbol(symbol, isInput) {
  const node = symbol.declarations?.[0];
  if (!isOwn(node) || ts.isTypeParameterDeclaration(node) || listed.get(symbol)?.includes(isInput)) return;
  listed.set(symbol, [...(listed.get(symbol) ?? []), isInput]);
  if (ts.isClassDeclaration(node)) listClass(symbol);
  else if (ts.isInterfaceDeclaration(node)) listMembers(symbol.name, checker.getDeclaredTypeOfSymbol(symbol), isInput);
  else if (ts.isTypeAliasDeclaration(node)) listAlias(symbol, node, isInput);
  else if (ts.isVariableDeclaration(node)) {
    lines.add(`${symbol.name}: provides ${annotation(symbol.name, node, false)}`);
  } else if (ts.isFunctionDeclaration(node)) {
    for (const signature of checker.getTypeOfSymbol(symbol).getCallSignatures()) listSignature(symbol.name, signature);
  } else throw new Error(`cannot list ${symbol.name}`);
}

const types = [];
for (const [path, file] of modules) {
  for (const entry of checker.getExportsOfModule(checker.getSymbolAtLocation(program.getSourceFile(file)))) {
    const symbol = resolve(entry);
    const isValue = symbol.flags & ts.SymbolFlags.Value && !entry.declarations.some(ts.isTypeOnlyExportDeclaration);
    if (symbol.flags & ts.SymbolFlags.Type) lines.add(`${entry.name} from ${path}: type`);
    if (isValue) lines.add(`${entry.name} from ${path}: value`);
    if (symbol.name !== entry.name) lines.add(`${entry.name}: alias ${symbol.name}`);
    if (symbol.flags & ts.SymbolFlags.Value) listSymbol(symbol, false);
    else types.push(symbol);
  }
}
// No signature refers to a type that is still unlisted. A base of the options has only optional properties.
for (const symbol of types.filter((symbol) => !listed.has(symbol))) {
  listSymbol(symbol, checker.getDeclaredTypeOfSymbol(symbol).getProperties().every(isOptional));
}
console.log([...lines].sort().join("\n"));
