// Command ifinit reports if statements that begin with a side effect that their condition does
// not test, such as
//
//	if s.do(CallClose); s.Phase != Stuck {
//
// A declaration is always allowed, because it limits a variable's scope. An assignment is
// allowed if the condition tests a variable that it sets, as in "if err = f(); err != nil".
//
//	ifinit [-fix] FILE...
//
// With -fix, it moves the statement to a line of its own. It only reports an "else if", and an
// if statement with a label.
package main

import (
	"flag"
	"fmt"
	"go/ast"
	"go/format"
	"go/parser"
	"go/token"
	"go/types"
	"log"
	"os"
	"slices"
)

func main() {
	log.SetFlags(0)
	fix := flag.Bool("fix", false, "rewrite the files")
	flag.Parse()
	status := 0
	for _, path := range flag.Args() {
		positions, err := checkFile(path, *fix)
		if err != nil {
			log.Fatal(err)
		}
		for _, position := range positions {
			fmt.Printf("%s: the condition does not test this statement: give it a line of its own\n", position)
			status = 1
		}
	}
	os.Exit(status)
}

// checkFile returns the positions of the findings that remain in the file.
func checkFile(path string, fix bool) ([]token.Position, error) {
	source, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	findings, err := find(path, source)
	if err != nil {
		return nil, err
	}
	if fix && slices.ContainsFunc(findings, func(f finding) bool { return f.movable }) {
		if err := rewrite(path, source, findings); err != nil {
			return nil, err
		}
		return checkFile(path, fix)
	}
	var positions []token.Position
	for _, f := range findings {
		positions = append(positions, f.init)
	}
	return positions, nil
}

// A finding locates the parts of an if statement.
type finding struct {
	keyword, init, initEnd, condition token.Position

	movable bool // the init statement can precede the if statement without a change in meaning
}

func find(path string, source []byte) ([]finding, error) {
	files := token.NewFileSet()
	file, err := parser.ParseFile(files, path, source, parser.SkipObjectResolution)
	if err != nil {
		return nil, err
	}
	var findings []finding
	ast.PreorderStack(file, nil, func(node ast.Node, parents []ast.Node) bool {
		s, ok := node.(*ast.IfStmt)
		if !ok || s.Init == nil || isTested(s.Init, s.Cond) {
			return true
		}
		f := finding{
			keyword: files.Position(s.Pos()), init: files.Position(s.Init.Pos()),
			initEnd: files.Position(s.Init.End()), condition: files.Position(s.Cond.Pos()),
		}
		switch parents[len(parents)-1].(type) {
		case *ast.BlockStmt, *ast.CaseClause, *ast.CommClause:
			f.movable = true
		}
		findings = append(findings, f)
		return true
	})
	return findings, nil
}

// isTested reports whether init declares variables, or changes one that the condition reads.
func isTested(init ast.Stmt, condition ast.Expr) bool {
	var changed []ast.Expr
	switch s := init.(type) {
	case *ast.AssignStmt:
		if s.Tok == token.DEFINE {
			return true
		}
		changed = s.Lhs
	case *ast.IncDecStmt:
		changed = []ast.Expr{s.X}
	}
	return slices.ContainsFunc(changed, func(variable ast.Expr) bool { return reads(condition, variable) })
}

func reads(condition, variable ast.Expr) bool {
	found := false
	ast.PreorderStack(condition, nil, func(node ast.Node, parents []ast.Node) bool {
		if len(parents) > 0 {
			selector, ok := parents[len(parents)-1].(*ast.SelectorExpr)
			if ok && node == selector.Sel {
				return false // the name of a field is no variable
			}
		}
		e, ok := node.(ast.Expr)
		if ok && types.ExprString(e) == types.ExprString(variable) {
			found = true
		}
		return true
	})
	return found
}

// rewrite moves the init statement of the first movable finding.
func rewrite(path string, source []byte, findings []finding) error {
	f := findings[slices.IndexFunc(findings, func(f finding) bool { return f.movable })]
	fixed, err := format.Source(slices.Concat(
		source[:f.keyword.Offset], source[f.init.Offset:f.initEnd.Offset], []byte("\nif "), source[f.condition.Offset:]))
	if err != nil {
		return err
	}
	return os.WriteFile(path, fixed, 0o644)
}
