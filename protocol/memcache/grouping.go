package memcache

import (
	"qserver/protocol/memcache/wire"
	"qserver/storage"
	"qserver/storage/settings"
)

// setJobOptions copies the key's message group, group limit and job key to p.
func setJobOptions(p *storage.PutRequest, k *wire.Key) (err error) {
	p.Group, p.Key = k.Group(), k.JobKey()
	if k.Options&wire.OptGroupLimit == 0 {
		return nil
	}
	if p.GroupLimit, err = settings.ParseGroupLimit(k.GroupLimit()); err != nil {
		return wire.InvalidValue("group_limit", err.Error())
	}
	return nil
}
