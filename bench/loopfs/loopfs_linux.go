package loopfs

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"
)

const (
	loopControl = "/dev/loop-control"
	loopMajor   = 7
	rootInode   = 2 // of every ext4
)

// Available returns an error that says what this machine lacks for power cuts, or nil.
func Available() error {
	if os.Geteuid() != 0 {
		return errors.New("power cuts need root, to mount loop devices")
	}

	tools := []struct{ program, packageName string }{
		{program: "mkfs.ext4", packageName: "e2fsprogs"},
		{program: "xfs_io", packageName: "xfsprogs"},
	}
	for _, tool := range tools {
		if _, err := exec.LookPath(tool.program); err != nil {
			return fmt.Errorf("power cuts need the package %s: %w", tool.packageName, err)
		}
	}

	control, err := os.OpenFile(loopControl, os.O_RDWR, 0)
	if err != nil {
		return fmt.Errorf("power cuts need loop devices (in a container: --privileged): %w", err)
	}
	return control.Close()
}

// A Disk is a mounted ext4 in a sparse image file. It is not safe for concurrent use.
type Disk struct {
	dir     string   // holds the image and the mount point
	device  *os.File // the kernel detaches it once it is closed and unmounted
	mounted bool
}

// New creates a disk of size bytes in a new subdirectory of parent, and mounts it.
func New(parent string, size int64) (*Disk, error) {
	if err := Available(); err != nil {
		return nil, err
	}

	dir, err := os.MkdirTemp(parent, "disk-")
	if err != nil {
		return nil, err
	}

	disk := &Disk{dir: dir}
	if err := disk.create(size); err != nil {
		return nil, errors.Join(err, disk.Close())
	}
	return disk, nil
}

// Path returns the mount point.
func (d *Disk) Path() string { return filepath.Join(d.dir, "mnt") }

// image returns the path of the file that holds the disk's contents.
func (d *Disk) image() string { return filepath.Join(d.dir, "image") }

// create makes a sparse image file of size bytes, formats it as ext4, and mounts it through a loop device.
func (d *Disk) create(size int64) error {
	image, err := os.OpenFile(d.image(), os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	defer image.Close()

	truncateErr := image.Truncate(size)
	mkdirErr := os.Mkdir(d.Path(), 0o700)
	if err := errors.Join(truncateErr, mkdirErr); err != nil {
		return err
	}

	// A new image reads as zeros, so its journal needs no clearing.
	mkfs := exec.Command("mkfs.ext4", "-q", "-b", "4096", "-E", "lazy_journal_init=1", d.image())
	if err := run(mkfs); err != nil {
		return err
	}

	if d.device, err = attach(image); err != nil {
		return fmt.Errorf("attach a loop device: %w", err)
	}
	return d.mount()
}

// attach binds a free loop device to the image file, so that it can be mounted, and returns the open device. The kernel
// detaches it once it is closed and unmounted.
func attach(image *os.File) (device *os.File, err error) {
	control, err := os.OpenFile(loopControl, os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	defer control.Close()

	config := unix.LoopConfig{Fd: uint32(image.Fd()), Info: unix.LoopInfo64{Flags: unix.LO_FLAGS_AUTOCLEAR}}
	err = retryWhileBusy(func() (err error) { // another process can take the free device first
		device, err = configureFreeDevice(control, &config)
		return err
	})
	return device, err
}

// configureFreeDevice opens the next free loop device and applies config to it. EBUSY means that a retry may succeed.
func configureFreeDevice(control *os.File, config *unix.LoopConfig) (*os.File, error) {
	deviceNumber, err := unix.IoctlRetInt(int(control.Fd()), unix.LOOP_CTL_GET_FREE)
	if err != nil {
		return nil, err
	}

	device, err := os.OpenFile(fmt.Sprint("/dev/loop", deviceNumber), os.O_RDWR, 0)
	if errors.Is(err, unix.ENXIO) { // it is still being detached
		return nil, unix.EBUSY
	}
	if err != nil {
		return nil, err
	}

	if err := unix.IoctlLoopConfigure(int(device.Fd()), config); err != nil {
		device.Close()
		return nil, err
	}
	return device, nil
}

func (d *Disk) mount() error {
	if err := unix.Mount(d.device.Name(), d.Path(), "ext4", 0, ""); err != nil {
		return fmt.Errorf("mount %s on %s: %w", d.device.Name(), d.Path(), err)
	}

	d.mounted = true
	return nil
}

// unmount unmounts the disk, and retries while it is busy.
func (d *Disk) unmount() error {
	tryUnmount := func() error { return unix.Unmount(d.Path(), unix.UMOUNT_NOFOLLOW) }
	if err := retryWhileBusy(tryUnmount); err != nil {
		return fmt.Errorf("unmount %s: %w", d.Path(), err)
	}

	d.mounted = false
	return nil
}

// identity is what the kernel reports about a disk's mount point, loop device and image.
type identity struct {
	path, image fileID
	device      uint64 // number of the loop device
	backing     fileID // of the file behind it
}

type fileID struct{ device, inode uint64 }

// verify returns nil only if the path is the root of the file system in the image.
func (id identity) verify() error {
	switch {
	case unix.Major(id.device) != loopMajor:
		return errors.New("its device is not a loop device")
	case id.backing != id.image:
		return errors.New("its loop device has another image")
	case id.path.device != id.device:
		return errors.New("it is on another device")
	case id.path.inode != rootInode:
		return errors.New("it is not the root of its file system")
	}
	return nil
}

// openRoot opens the mount point and verifies the descriptor, which later mounts and renames cannot redirect.
func (d *Disk) openRoot() (*os.File, error) {
	root, err := os.OpenFile(d.Path(), os.O_RDONLY|unix.O_DIRECTORY|unix.O_NOFOLLOW, 0)
	if err != nil {
		return nil, err
	}

	if err := d.verifyRoot(root); err != nil {
		root.Close()
		return nil, fmt.Errorf("refusing to touch %s: %w", d.Path(), err)
	}
	return root, nil
}

// verifyRoot checks that root is the root directory of this disk's file system.
func (d *Disk) verifyRoot(root *os.File) error {
	var path, image, device unix.Stat_t
	loop, loopErr := unix.IoctlLoopGetStatus64(int(d.device.Fd()))
	pathErr := unix.Fstat(int(root.Fd()), &path)
	imageErr := unix.Stat(d.image(), &image)
	deviceErr := unix.Fstat(int(d.device.Fd()), &device)
	if err := errors.Join(loopErr, pathErr, imageErr, deviceErr); err != nil {
		return err
	}

	id := identity{
		path:    fileID{device: uint64(path.Dev), inode: path.Ino},
		image:   fileID{device: uint64(image.Dev), inode: image.Ino},
		device:  uint64(device.Rdev),
		backing: fileID{device: loop.Device, inode: loop.Inode},
	}
	return id.verify()
}

// Sync makes all writes so far durable.
func (d *Disk) Sync() error {
	root, err := d.openRoot()
	if err != nil {
		return err
	}
	defer root.Close()

	return unix.Syncfs(int(root.Fd()))
}

// Cut simulates a power cut: it discards every write that has not reached the device. All I/O fails until Remount.
func (d *Disk) Cut() error {
	root, err := d.openRoot()
	if err != nil {
		return err
	}
	defer root.Close()

	cmd := exec.Command("xfs_io", "-x", "-c", "shutdown", "/proc/self/fd/3")
	cmd.ExtraFiles = []*os.File{root} // becomes descriptor 3
	if err := run(cmd); err != nil {
		return err
	}

	// xfs_io can exit with 0 after a command has failed, so check that a write really fails now.
	err = os.Mkdir(filepath.Join(d.Path(), "after-the-cut"), 0o700)
	isShutDown := errors.Is(err, unix.EIO) || errors.Is(err, unix.EROFS)
	if !isShutDown {
		return fmt.Errorf("xfs_io did not shut down %s: a write returned %v", d.Path(), err)
	}
	return nil
}

// Remount mounts the disk again, as after a reboot. No process may have files open on it.
func (d *Disk) Remount() error {
	if err := d.unmount(); err != nil {
		return err
	}

	// A mount namespace that was created meanwhile has a copy of the mount, which would keep the old page cache alive.
	if err := d.detachMountCopies(); err != nil {
		return err
	}
	if err := retryWhileBusy(d.checkUnmounted); err != nil {
		return fmt.Errorf("the disk is still mounted elsewhere: %w", err)
	}

	return retryWhileBusy(d.mount)
}

// detachMountCopies recreates the mount point, which detaches the mounts on it in other namespaces.
func (d *Disk) detachMountCopies() error {
	removeErr := os.Remove(d.Path())
	mkdirErr := os.Mkdir(d.Path(), 0o700)
	return errors.Join(removeErr, mkdirErr)
}

// checkUnmounted proves that the device is mounted nowhere, by opening it exclusively.
func (d *Disk) checkUnmounted() error {
	exclusive, err := os.OpenFile(d.device.Name(), os.O_RDONLY|os.O_EXCL, 0)
	if err != nil {
		return err
	}
	return exclusive.Close()
}

// Close unmounts and deletes the disk.
func (d *Disk) Close() error {
	if d.mounted {
		if err := d.unmount(); err != nil {
			return err
		}
	}

	if d.device != nil {
		d.device.Close()
	}
	return os.RemoveAll(d.dir)
}

// retryWhileBusy calls do, and repeats it for up to a minute while it fails with EBUSY. It returns the last result.
func retryWhileBusy(do func() error) error {
	deadline := time.Now().Add(time.Minute)
	for {
		err := do()
		if !errors.Is(err, unix.EBUSY) || time.Now().After(deadline) {
			return err
		}

		time.Sleep(10 * time.Millisecond)
	}
}

// run runs cmd. If it fails, the error includes the command line and its output.
func run(cmd *exec.Cmd) error {
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", cmd, err, bytes.TrimSpace(out))
	}
	return nil
}
