package storage_test

import (
	"reflect"
	"strings"
)

// footprint measures the memory that is reachable from a value, by the struct field that holds it. Unlike the heap's
// size, it depends neither on the garbage collector nor on other tests. It omits spare capacity, byte buffers, closures
// and the insides of other modules' types. Nothing may modify the value meanwhile.
type footprint struct {
	bytes map[string]int
	seen  map[visit]bool
}

type visit struct {
	address uintptr
	as      reflect.Type
}

func footprintOf(root any) map[string]int {
	f := footprint{bytes: map[string]int{}, seen: map[visit]bool{}}
	f.add("", reflect.ValueOf(root))
	return f.bytes
}

func (f *footprint) isNew(v reflect.Value) bool {
	key := visit{v.Pointer(), v.Type()}
	if v.IsNil() || f.seen[key] {
		return false
	}
	f.seen[key] = true
	return true
}

func (f *footprint) add(field string, v reflect.Value) {
	switch v.Kind() {
	case reflect.String:
		f.bytes[field] += v.Len()
	case reflect.Interface:
		f.add(field, v.Elem())
	case reflect.Pointer:
		if f.isNew(v) {
			f.bytes[v.Type().String()] += int(v.Type().Elem().Size())
			f.add(field, v.Elem())
		}
	case reflect.Map:
		if f.isNew(v) {
			f.bytes[field] += v.Len() * int(v.Type().Key().Size()+v.Type().Elem().Size())
			for key, value := range v.Seq2() {
				f.add(field, key)
				f.add(field, value)
			}
		}
	case reflect.Slice, reflect.Array:
		f.addElements(field, v)
	case reflect.Struct:
		f.addFields(v)
	}
}

func (f *footprint) addElements(field string, v reflect.Value) {
	element := v.Type().Elem()
	if element.Kind() == reflect.Uint8 {
		return
	}

	if v.Kind() == reflect.Slice {
		f.bytes[field] += v.Len() * int(element.Size())
	}
	for i := range v.Len() {
		f.add(field, v.Index(i))
	}
}

func (f *footprint) addFields(v reflect.Value) {
	t := v.Type()
	if t.Name() != "" && !strings.HasPrefix(t.PkgPath(), "qserver/") {
		return
	}

	for i := range t.NumField() {
		if v.Field(i).Kind() >= reflect.Array { // the earlier kinds are numbers
			f.add(t.String()+"."+t.Field(i).Name, v.Field(i))
		}
	}
}
