//go:build e2e

package install

import (
	"fmt"
	"io"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"qserver/cmd/qserver/config"
	"qserver/cmd/qserver/server"
)

const (
	everyObject = "backup.claim=backups,monitoring.enabled=true,restore=a.qbak,dataDirectory=restored-1"

	serverPod       = "StatefulSet/qserver spec template spec "
	serverContainer = serverPod + "containers 0 "
)

// podTemplates are the paths of all pods that everyObject renders.
var podTemplates = []string{
	"StatefulSet/qserver spec template ", "CronJob/qserver-backup spec jobTemplate spec template ",
	"Job/qserver-restored-1 spec template ", "Job/qserver-mount-backups-at-pod-0 spec template ",
}

// chartObjects are rendered objects by KIND/NAME.
type chartObjects map[string]any

func renderObjects(t *testing.T, values string) chartObjects {
	t.Helper()
	objects := make(chartObjects)
	for decoder := yaml.NewDecoder(strings.NewReader(renderChart(t, "--set", values))); ; {
		var document chartObjects
		err := decoder.Decode(&document)
		if err == io.EOF {
			return objects
		}
		must(t, err)

		objects[document.at("kind")+"/"+document.at("metadata name")] = document
	}
}

// at returns the value at a path of keys and indexes as text, or "" if there is none.
func (o chartObjects) at(path string) string {
	var value any = o
	for step := range strings.FieldsSeq(path) {
		switch parent := value.(type) {
		case chartObjects:
			value = parent[step]
		case []any:
			value = nil
			if i, err := strconv.Atoi(step); err == nil && i < len(parent) {
				value = parent[i]
			}
		default:
			value = nil
		}
	}

	if value == nil {
		return ""
	}
	return fmt.Sprint(value)
}

func (o chartObjects) want(t *testing.T, values map[string]string) {
	t.Helper()
	for path, want := range values {
		if got := o.at(path); got != want {
			t.Errorf("%s is %q, want %q", path, got, want)
		}
	}
}

func TestChartLints(t *testing.T) {
	output(t, exec.Command(runtimeProgram(t, "helm", "helm"), "lint", "--strict", "--set", "image=qserver,"+everyObject, chartDir()))
}

func TestChartHasTheProgramsVersion(t *testing.T) {
	var chart chartObjects
	must(t, yaml.Unmarshal([]byte(read(t, chartDir(), "Chart.yaml")), &chart))
	version, _, _ := strings.Cut(server.Version(), "+")
	chart.want(t, map[string]string{"version": version, "appVersion": version})
}

func TestChartGeneratesNothing(t *testing.T) {
	first := renderChart(t, "--set", everyObject)
	if first != renderChart(t, "--set", everyObject, "--is-upgrade") {
		t.Error("an upgrade with the same values renders other objects")
	}
	for _, kind := range []string{"Secret", "PersistentVolumeClaim"} {
		if strings.Contains(first, "\nkind: "+kind+"\n") {
			t.Errorf("the chart has a %s, which uninstalling would delete", kind)
		}
	}
}

func TestChartRefusesValues(t *testing.T) {
	for values, reason := range map[string]string{
		"image=":                        "qserver 1.9 or later",
		"nodes=2":                       "nodes",
		"replicas=3":                    "replicas",
		"backup.keep=0":                 "keep",
		"dataDirectory=../data":         "dataDirectory",
		"abandon={data}":                "abandon",
		"settings.-sync=always":         "-sync",
		"settings.data=/tmp":            "the chart sets data itself",
		"settings.guard-restores=false": "the chart sets guard-restores itself",
		"settings.drain=2m":             "in seconds",

		`podLabels.app\.kubernetes\.io/name=queue`: "the chart sets the label app.kubernetes.io/name itself",
		"extraEnv[0].name=QSERVER_AUTH_FILE":       "the chart sets auth-file itself",
		"extraEnv[0].name=POD_NAME":                "the chart sets POD_NAME itself",
		"extraEnv[0].name=QSERVER_DRAIN":           "settings.drain",

		"restore=a.qbak,backup.claim=backups":           "restore needs a new dataDirectory",
		"restore=a.qbak,dataDirectory=restored-1":       "restore needs backup.claim",
		"dataDirectory=restored-1,abandon={restored-1}": "must not be in abandon",
	} {
		_, err := helmTemplate(t, chartDir(), "--set", values)
		if _, message, _ := strings.Cut(fmt.Sprint(err), "Error:"); !strings.Contains(message, reason) {
			t.Errorf("%s: got %v, want %q", values, err, reason)
		}
	}
}

func TestChartIsRestricted(t *testing.T) {
	for values, user := range map[string]string{everyObject: "65532", everyObject + ",user=": ""} {
		objects := renderObjects(t, values)
		for _, template := range podTemplates {
			pod := template + "spec "
			objects.want(t, map[string]string{
				pod + "securityContext runAsNonRoot":                          "true",
				pod + "securityContext runAsUser":                             user,
				pod + "securityContext fsGroup":                               user,
				pod + "securityContext seccompProfile type":                   "RuntimeDefault",
				pod + "containers 0 securityContext allowPrivilegeEscalation": "false",
				pod + "containers 0 securityContext capabilities":             "map[drop:[ALL]]",
				pod + "containers 1":                                          "",
				pod + "initContainers":                                        "",
			})
			for _, field := range []string{"hostPath", "hostPort", "hostNetwork", "hostPID", "hostIPC", "privileged"} {
				if strings.Contains(objects.at(pod), field) {
					t.Errorf("%shas %s", pod, field)
				}
			}
		}
	}
}

func TestChartSurvivesUpgradesAndDrains(t *testing.T) {
	const labels = "map[app.kubernetes.io/instance:qserver app.kubernetes.io/name:qserver]"
	three := renderObjects(t, "backup.claim=backups,commonLabels.team=shop,podLabels.tier=queue")
	three.want(t, map[string]string{
		"StatefulSet/qserver spec selector matchLabels":            labels,
		"StatefulSet/qserver spec volumeClaimTemplates 0 metadata": "map[name:data]",
		"StatefulSet/qserver spec podManagementPolicy":             "Parallel",
		"Service/qserver-nodes spec publishNotReadyAddresses":      "true",
		"PodDisruptionBudget/qserver spec maxUnavailable":          "1",

		"CronJob/qserver-backup spec jobTemplate spec template metadata labels app.kubernetes.io/name":      "qserver-backup",
		serverPod + "affinity podAntiAffinity requiredDuringSchedulingIgnoredDuringExecution 0 topologyKey": "kubernetes.io/hostname",
	})
	contains(t, three.at(serverContainer+"args"), "-auto-reload", "-guard-restores",
		"-cluster=qserver-0.qserver-nodes:7001,qserver-1.qserver-nodes:7001,qserver-2.qserver-nodes:7001 ")
	if strings.Contains(three.at(serverContainer+"volumeMounts"), "subPath") {
		t.Error("the kubelet never updates a file that is mounted with subPath")
	}

	renderObjects(t, "nodes=1").want(t, map[string]string{"PodDisruptionBudget/qserver": "", "StatefulSet/qserver spec replicas": "1"})
	renderObjects(t, everyObject).want(t, map[string]string{
		"StatefulSet/qserver spec replicas": "0", "CronJob/qserver-backup spec suspend": "true",
	})
}

// companyValues sets each value that a company's policy may require.
const companyValues = "commonLabels.team=shop,podLabels.tier=queue,extraEnv[0].name=TZ,extraEnv[0].value=UTC," +
	"serviceAccount.create=true,serviceAccount.annotations.role=queue,service.annotations.internal=yes," +
	"affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms[0].matchExpressions[0].key=spot," +
	"affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms[0].matchExpressions[0].operator=DoesNotExist," +
	"affinity.podAntiAffinity.requiredDuringSchedulingIgnoredDuringExecution[0].topologyKey=rack"

func TestChartAppliesCompanyValuesEverywhere(t *testing.T) {
	objects := renderObjects(t, everyObject+","+companyValues)
	for name := range objects {
		objects.want(t, map[string]string{name + " metadata labels team": "shop"})
	}

	for _, pod := range podTemplates {
		objects.want(t, map[string]string{
			pod + "metadata labels team":    "shop",
			pod + "metadata labels tier":    "queue",
			pod + "spec serviceAccountName": "qserver",
		})
		contains(t, objects.at(pod+"spec containers 0 env"), "map[name:TZ value:UTC]")
		contains(t, objects.at(pod+"spec affinity nodeAffinity"), "key:spot")
	}

	const apart = serverPod + "affinity podAntiAffinity requiredDuringSchedulingIgnoredDuringExecution "
	objects.want(t, map[string]string{
		apart + "0 topologyKey":                            "rack",
		apart + "1 topologyKey":                            "kubernetes.io/hostname",
		"ServiceAccount/qserver metadata annotations role": "queue",
		"Service/qserver metadata annotations internal":    "yes",
	})
}

func TestChartAsSubchart(t *testing.T) {
	parent := t.TempDir()
	write(t, parent+"/Chart.yaml", "{apiVersion: v2, name: shop, version: 1.0.0, dependencies: [{name: qserver, version: '*', condition: qserver.enabled}]}")
	write(t, parent+"/values.yaml", `{global: {region: eu}, qserver: {image: qserver, fullnameOverride: jobs, backup: {claim: backups},
  monitoring: {enabled: true}, restore: a.qbak, dataDirectory: restored-1, serviceAccount: {create: true}}}`)
	output(t, shell(".", `mkdir "$2/charts"; cp -RL "$1" "$2/charts/qserver"`, chartDir(), parent))

	rendered, err := helmTemplate(t, parent)
	must(t, err)
	contains(t, rendered, "jobs-0.jobs-nodes:7001", "claimName: data-jobs-0", "secretName: jobs-nodes", "https://jobs.shop.svc")
	if name := regexp.MustCompile(`qserver-(0|nodes|ca|prometheus)\b|qserver\.shop|shop/qserver"`).FindString(rendered); name != "" {
		t.Errorf("with fullnameOverride, the chart still uses the release's name in %s", name)
	}

	for chart, value := range map[string]string{parent: "qserver.enabled=false", chartDir(): everyObject + ",enabled=false"} {
		rendered, err := helmTemplate(t, chart, "--set", value)
		if err != nil || strings.TrimSpace(rendered) != "" {
			t.Errorf("%s renders %q, %v; want nothing", value, rendered, err)
		}
	}
}

func TestChartSettingsReachTheServer(t *testing.T) {
	objects := renderObjects(t, "nodes=1,abandon={restored-1,restored-2},"+
		"settings.log-format=json,settings.max-conns=10000,settings.drain=90s,settings.sync=null")
	objects.want(t, map[string]string{serverPod + "terminationGracePeriodSeconds": "115"})

	cfg, err := config.Parse(strings.Fields(strings.Trim(objects.at(serverContainer+"args"), "[]")), nil)
	must(t, err)
	if cfg.LogFormat != "json" || cfg.MaxConns != 10000 || !slices.Equal(cfg.AbandonRestores, []string{"restored-1", "restored-2"}) {
		t.Errorf("the server gets %+v", cfg)
	}
}
