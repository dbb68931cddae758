package faults

import (
	"os"
	"slices"
	"testing/fstest"

	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/platform/cli"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	forumv1 "github.com/rocketcycle/rocketcycle/test/internal/apps/forum/proto/forum/v1"
)

// envForum makes the test binary run as the program of the forum.
const envForum = "RKCY_CHAOS_FORUM"

// runForum never returns if this process was started as the program of the forum.
func runForum() {
	if os.Getenv(envForum) == "" {
		return
	}
	app := platform.Application{
		Name:     "forum",
		Concerns: []platform.Concern{forumv1.NewArticle(nil), forumv1.NewNote(nil), forumv1.NewMember(nil)},
		Services: []platform.Service{forumv1.NewForum(forum{})},
	}
	sql := "-- +goose Up\n"
	for _, m := range node.Application(app).Mappings() {
		sql += pg.Schema(m)
	}
	app.Migrations = fstest.MapFS{"00001_tables.sql": {Data: []byte(sql)}}
	os.Exit(cli.Main(app))
}

// forum implements the application of the attacks on live queries.
type forum struct{}

func (forum) Seed(tx txn.Tx, in *forumv1.Content) (*emptypb.Empty, error) {
	for _, a := range in.GetArticles() {
		forumv1.Articles(tx).Create(a)
	}
	for _, n := range in.GetNotes() {
		forumv1.Notes(tx).Create(n)
	}
	for _, m := range in.GetMembers() {
		forumv1.Members(tx).Create(m)
	}
	return &emptypb.Empty{}, nil
}

func (forum) Edit(tx txn.Tx, in *forumv1.EditRequest) (*forumv1.Article, error) {
	old, err := forumv1.Articles(tx).Read(in.GetId()).Get()
	if err != nil && txn.CodeOf(err) != errcode.NotFound {
		return nil, err
	}
	a := &forumv1.Article{
		Id: in.GetId(), Author: tx.Caller().Name, Draft: "unfinished", Stamp: old.GetStamp() + 1, Tags: make([]string, in.GetTags()),
	}
	random := tx.Rand() // equal tags would be compressed in the log
	for i := range a.Tags {
		a.Tags[i] = string(rune('0' + random.IntN(64)))
	}
	forumv1.Articles(tx).Upsert(a, "tags", "stamp")
	if in.GetEcho() {
		return a, nil
	}
	return &forumv1.Article{Id: a.GetId(), Stamp: a.GetStamp()}, nil
}

func (forum) Submit(txn.Tx, *forumv1.Note) (*emptypb.Empty, error) {
	return nil, txn.Errorf(errcode.FailedPrecondition, "submissions are closed")
}

func (forum) Show(tx txn.Tx, in *forumv1.Question) (*forumv1.Answer, error) {
	var reads []txn.Future[*forumv1.Article]
	for _, id := range slices.Concat(in.GetShow(), in.GetCount()) {
		reads = append(reads, forumv1.Articles(tx).Read(id))
	}
	answer := &forumv1.Answer{}
	for i, read := range reads {
		a, err := read.Get()
		if err != nil {
			return nil, err
		}
		if i < len(in.GetShow()) {
			answer.Articles = append(answer.Articles, a)
		} else {
			answer.Stamps += a.GetStamp()
		}
	}
	for _, org := range in.GetOrgs() {
		switch err := forumv1.Members(tx).RequireRole(org); {
		case err == nil:
			answer.Orgs = append(answer.Orgs, org)
		case txn.CodeOf(err) != errcode.PermissionDenied:
			return nil, err
		}
	}
	return answer, nil
}
