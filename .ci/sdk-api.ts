// Prints a TypeScript program that compiles only if the package tenure-sdk still provides every
// declaration of a release. .ci/checks/released-apps runs it:
//
//	node sdk-api.js ENTRY.d.ts IMPORT_PATH
//
// The program repeats the release's signatures with the names of the current package, as a user's
// code does. Methods become function types, because TypeScript checks only those strictly.
import { readFileSync } from "node:fs";
import { dirname, join } from "node:path";
import ts from "typescript";

type Declaration = ts.ClassDeclaration | ts.InterfaceDeclaration | ts.TypeAliasDeclaration | ts.FunctionDeclaration;
type Signature = ts.SignatureDeclarationBase;

function statements(path: string): ts.NodeArray<ts.Statement> {
  return ts.createSourceFile(path, readFileSync(path, "utf8"), ts.ScriptTarget.Latest, true).statements;
}

function isDeclaration(node: ts.Node): node is Declaration {
  return [ts.isClassDeclaration, ts.isInterfaceDeclaration, ts.isTypeAliasDeclaration, ts.isFunctionDeclaration].some(
    (is) => is(node),
  );
}

function has(node: ts.Declaration, flags: ts.ModifierFlags): boolean {
  return (ts.getCombinedModifierFlags(node) & flags) !== 0;
}

/** exportsOf follows re-exports. It throws on a statement that it cannot check. */
function exportsOf(path: string): Declaration[] {
  return statements(path).flatMap((node) => {
    if (ts.isImportDeclaration(node)) return [];
    if (isDeclaration(node)) return has(node, ts.ModifierFlags.Export) ? [node] : [];
    if (!ts.isExportDeclaration(node) || !node.exportClause || !ts.isNamedExports(node.exportClause)) {
      throw new Error(`${path}: unsupported statement: ${node.getText()}`);
    }
    return node.exportClause.elements.flatMap(({ name }) => {
      const file = (node.moduleSpecifier as ts.StringLiteral).text.replace(/\.js$/, ".d.ts");
      const found = statements(join(dirname(path), file))
        .filter(isDeclaration)
        .filter((declaration) => declaration.name?.text === name.text);
      if (!found.length) throw new Error(`${path}: unsupported export: ${name.text}`);
      return found;
    });
  });
}

function list(nodes: readonly ts.Node[] = []): string {
  return nodes.map((node) => node.getText()).join(", ");
}

function generics(nodes: readonly ts.Node[] = []): string {
  return nodes.length ? `<${list(nodes)}>` : "";
}

function functionType(node: Signature, result = node.type?.getText()): string {
  return `${generics(node.typeParameters)}(${list(node.parameters)}) => ${result}`;
}

function checkMember(owner: string, member: ts.ClassElement | ts.TypeElement): string {
  if (member.name?.kind === ts.SyntaxKind.PrivateIdentifier || has(member, ts.ModifierFlags.Private)) return "";
  if (ts.isConstructorDeclaration(member)) return `${owner} satisfies new ${functionType(member, owner)};`;
  const value = `${has(member, ts.ModifierFlags.Static) ? owner : "instance"}.${member.name?.getText()}`;
  if (ts.isMethodDeclaration(member) || ts.isMethodSignature(member)) {
    return `${value} satisfies (${functionType(member)})${member.questionToken ? " | undefined" : ""};`;
  }
  if (!ts.isPropertyDeclaration(member) && !ts.isPropertySignature(member)) {
    throw new Error(`${owner}: unsupported member: ${member.getText()}`);
  }
  const type = `(${member.type?.getText()})${member.questionToken ? " | undefined" : ""}`;
  const read = `${value} satisfies ${type};`;
  return has(member, ts.ModifierFlags.Readonly) ? read : `${read} ${value} = make<${type}>();`;
}

function check(node: Declaration): string {
  const name = node.name!.text;
  if (ts.isFunctionDeclaration(node)) return `${name} satisfies ${functionType(node)};`;
  const type = name + generics(node.typeParameters?.map((parameter) => parameter.name));
  const body = ts.isTypeAliasDeclaration(node)
    ? [`instance satisfies ${node.type.getText()};`, `instance = make<${node.type.getText()}>();`]
    : node.members.map((member) => checkMember(name, member));
  const bases = ts.isTypeAliasDeclaration(node) ? [] : (node.heritageClauses ?? []).flatMap((clause) => clause.types);
  body.push(...bases.map((base) => `instance satisfies ${base.getText()};`));
  return `(${generics(node.typeParameters)}(instance: ${type}) => {\n${body.join("\n")}\n});`;
}

const [entry, importPath] = process.argv.slice(2) as [string, string];
const exported = exportsOf(entry);
const names = new Set(exported.map((node) => node.name!.text));
const files = new Set(exported.map((node) => node.getSourceFile().fileName));
const helpers = [...files]
  .flatMap((file) => statements(file).filter(ts.isTypeAliasDeclaration))
  .filter((alias) => !has(alias, ts.ModifierFlags.Export));
const shared = exportsOf(join(dirname(entry), "index.d.ts")).filter((node) => !names.has(node.name!.text));

console.log(`import { ${[...names].join(", ")} } from "${importPath}";`);
console.log(`import { ${list(shared.map((node) => node.name!))} } from "tenure-sdk";`);
console.log('import type SQLite from "better-sqlite3";');
console.log("declare function make<T>(): T;");
for (const helper of helpers) console.log(helper.getText());
for (const node of exported) console.log(check(node));
