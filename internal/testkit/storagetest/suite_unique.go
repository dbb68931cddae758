package storagetest

import (
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// uniqueValues checks that the index of a unique field stores the owner of each value.
func (s *suite) uniqueValues() {
	take := func(value, owner string) *rkcyv1.Change {
		return Put(&rkcyv1.UniqueEntry{Value: value, Owner: owner}, 1)
	}
	check := func(value, owner string) {
		s.Helper()
		got, err := s.target.Load(s.Context(), Names, []string{value})
		if err != nil {
			s.Fatal(err)
		}
		e := &rkcyv1.UniqueEntry{}
		if err := proto.Unmarshal(got[value].GetValue(), e); err != nil {
			s.Fatal(err)
		}
		if want := (&rkcyv1.UniqueEntry{Value: value, Owner: owner}); owner == "" && got[value] != nil ||
			owner != "" && !proto.Equal(e, want) {
			s.Errorf("%q is taken by %q, want %q", value, e.GetOwner(), owner)
		}
	}
	s.apply(Names, take("anna", "p1"), take("bert's", "p2"), take(`"carl"`, "p3"))
	check("anna", "p1")
	check("bert's", "p2")
	check(`"carl"`, "p3")
	s.apply(Names, Delete("anna"), Delete(`"carl"`), take(`"carl"`, "p1"))
	check("anna", "")
	check(`"carl"`, "p1")
	if err := storageapi.UniqueMapping(Names, nil).Validate(); err != nil {
		s.Error(err)
	}
}
