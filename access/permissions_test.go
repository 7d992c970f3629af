package access_test

import (
	"testing"

	"qserver/access"
)

func TestRights(t *testing.T) {
	const (
		put, take, see, manage, count = access.Put, access.Take, access.See | access.Count, access.Manage, access.Count

		maintain = access.Maintain
	)
	for _, tt := range []struct {
		permissions, queue string
		may                access.Permission
	}{
		{"all=*", "mail", access.Everything | maintain},
		{"put=*", "mail", put},
		{"put=mail", "mail", put},
		{"put=mail", "mail.x", 0},
		{"put=mail.*", "mail.x", put},
		{"put=mail.*", "mail.", put},
		{"put=mail.*", "mail", 0},
		{"put=mail.* take,see=thumbs", "thumbs", take | see},
		{"put=mail.* take,see=thumbs", "mail.x", put},
		{"put,take=a,b see=*", "b", put | take | see},
		{"manage=mail", "mail", manage | maintain | see},
		{"maintain=*", "mail", maintain | see},
		{"maintain=* manage=sms", "mail", maintain | see},
		{"see=* put=mail take=ma*", "mail", see | put | take},
		{"put=a=b", "a=b", put},
		{"count=*", "mail", count},
	} {
		r, err := access.Parse(tt.permissions)
		if err != nil {
			t.Errorf("%s: %v", tt.permissions, err)
			continue
		}
		for _, do := range []access.Permission{put, take, see, manage, count, maintain, access.Everything} {
			if got, want := r.May(do, tt.queue), tt.may&do == do; got != want {
				t.Errorf("%s: may %v with %s: got %v, want %v", tt.permissions, do, tt.queue, got, want)
			}
		}
	}
}

func TestRightsForMany(t *testing.T) {
	for _, tt := range []struct {
		permissions, prefix string
		all, some           bool // for see
	}{
		{"see=*", "", true, true},
		{"see=mail.*", "", false, true},
		{"see=mail.*", "mail.", true, true},
		{"see=mail.*", "mail.new.", true, true},
		{"see=mail.*", "mail", false, true},
		{"see=mail", "mail", false, true},
		{"put=mail", "mail", false, false},
	} {
		r, err := access.Parse(tt.permissions)
		if err != nil {
			t.Fatal(err)
		}
		if all, some := r.MayAll(access.See, tt.prefix), r.MaySome(access.See); all != tt.all || some != tt.some {
			t.Errorf("%s, %q: got %v, %v; want %v, %v", tt.permissions, tt.prefix, all, some, tt.all, tt.some)
		}
	}
}

func TestWrongRights(t *testing.T) {
	for _, text := range []string{"", " ", "put", "put=", "=mail", "read=mail", "put=mail,,x", "put,=mail", "put take=mail", "PUT=mail"} {
		if r, err := access.Parse(text); err == nil {
			t.Errorf("%q: got %v, want an error", text, r)
		}
	}
	var none *access.Permissions
	if !none.May(access.Everything, "x") || !none.MayAll(access.Manage, "") || none.String() != "all=*" {
		t.Error("nil does not allow everything")
	}
}
