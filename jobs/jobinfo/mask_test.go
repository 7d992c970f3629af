package jobinfo

import (
	"regexp"
	"strings"
	"testing"
)

func TestTextIsMasked(t *testing.T) {
	masker := NewMasker([]string{"Card-Number", "", "_"})
	for _, marked := range []string{ // «…» is to be masked
		`{"to":"ann@example.com","newPassword" : "«a\"b\\»","CVV":«123»,"card_number":"«4»"}`,
		`{"secrets":«{"a":["}",1]}»,"id":1}`,
		`{"json":"{\"token\":\"«a\\\"b»\",\"id\":1}"}`,
		`{"private key":"«cut off»`,
		`user%5Bpassword%5D=«a,b»&token=&id=1`,
		`GET https://example.com:8080/?api-key=«k»&next=%2F%3Ftoken%3D«t» failed`,
		`GET https://example.com/?next=%2f%3ftoken%3d«t» failed`,
		`postgres://ann:«p@ss»@db/shop redis:\/\/:«p»@cache amqp://ann:«cut»…`,
		"Authorization: «Bearer t»\r\nCookie: «a=1; b=2»\nHost: shop",
		`https://example.com/reset-password/«0123456789abcdef0123456789abcdef»?email=ann@example.com`,
		`"\/password\/reset\/«0123456789abcdef0123456789abcdef»" /tokens/4711/edit /reset-password/«0123»…`,
		`Invalid API key: «k»`,
		`authorization=«Bearer t» id=1`,
		`{'token': b'«t»', 'cvc': «Decimal('1,2')», 'id': 1} Login(password='«a b»')`,
		`{:token=>"«t»", "secret" => «1», password: "«p»", id: 1}`,
		`a:2:{s:5:"token";«s:3:"a;b";»s:2:"id";i:1;}`,
		`<password>«p»</password><id>1</id>`,
		`{"headers": [["Authorization", "«Bearer t»"], ["Accept", "a"]]} [(b'cookie', b'«c»')]`,
		`"[[\"token\",\"«t»\"]]" ["token@example.com", "a"] ["password", "email", "id"]`,
		`[{"name": "password", "value": "«p»"}, {"name": "id", "value": 1}, {"Value": «2», "Key": "cvv"}]`,
		`<input name="token" type="hidden" value="«t»"><input name="id" value="1">`,
		`Command failed: mysql --password «a&b» --no-password --token «t» shop`,
		`['mysql', '--no-password', '--password', '«p»', 'shop'] 'mysql' '--password' '«p»'`,
		`Invalid token '«t»' for secret 'api_key': «k»`,
		`{"text":"your token ","id":1}`,
		`Incorrect API key provided: «k»`,
		`{"run":"login --token «t»","to":"ann@example.com","Authorization":"«Bearer t»"}`,
		`login --token «t\nAuthorization:» «Bearer t»`,
		`Get "https://example.com/?token=«t»": connection refused`,
		`Invalid credentials '«password=»'«p»''`,
		`Invalid token '«a://b:c@d»' for ann`,
		`mysql --password «a--b» --token «a"b» shop`,
		`"[\"--no-password\",\"--password\",\"«p»\"]"`,
		`{"key":"api_token","secret":«true»,"value":"«t»"}`,
		`[["API Key","«k»"],["Reset your password","ann"]]`,
		`{"password_reset_email":"ann@example.com","password":"«p@ss.word»","password_email":"«Use hunter2»"}`,
		`tokenRecipient=ann@example.com&email_password=«p@ss.word»&password_confirmation=«p@ss.word»`,
		"password_reset_email: ann@example.com\npassword_email: «ann@example.com hunter2»",
		`a:1:{s:11:"token_email";s:15:"ann@example.com";}`,
		`card_number_email=«ann@example.com»`,
		`TokenError: expired at token.rb:12`,
		`Token::InvalidToken: expired`,
		`App\BadPassword: too short in /app/Password.php:3`,
		`KeyError: 'token'; the password is missing for token@example.com`,
	} {
		text := strings.NewReplacer("«", "", "»", "").Replace(marked)
		want := regexp.MustCompile("«.*?»").ReplaceAllString(marked, Mask)
		if got := masker.Text(text); got != want {
			t.Errorf("\n got %s\nwant %s", got, want)
		}
		for end := range len(text) {
			masker.Text(text[:end]) // must not panic
		}
	}
}

func TestShortAndNonASCIINamesAreMasked(t *testing.T) {
	for name, text := range map[string]string{"pw": `myPW=1`, "暗証": `"\u6697\u8a3c":1`} {
		if got := NewMasker([]string{name}).Text(text); !strings.HasSuffix(got, Mask) {
			t.Errorf("%s: got %s", name, got)
		}
	}
}

func TestLabeledArgumentsAreMasked(t *testing.T) {
	for arguments, want := range map[string]string{
		`[["Authorization","S"],["Accept","a"]]`: `[["Authorization", [masked]], ["Accept", "a"]]`,
		`{"value":"S","name":"password"}`:        `{value: [masked], name: "password"}`,
		`["mysql","--password","S","shop"]`:      `["mysql", "--password", [masked], "shop"]`,
		`"password_reset",4711`:                  `"password_reset", 4711`,
	} {
		got, _ := defaultMasker.Summarize([]byte(`{"job_class":"A","job_id":"j","arguments":[` + arguments + `]}`))
		if got.Arguments != want {
			t.Errorf("got %s, want %s", got.Arguments, want)
		}
	}
}

func TestOptionWithJSONValueIsMaskedWhole(t *testing.T) {
	got := NewMasker(nil).Text(`run --credentials {"user":"ann","pin":"hunter2"} now`)
	if want := "run --credentials " + Mask + " now"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestAddressesStayInArguments(t *testing.T) {
	for _, tt := range []struct{ extraName, argument, want string }{
		{"", `{"password_reset_email":"a@b.org"}`, `{password_reset_email: "a@b.org"}`},
		{"", `{"token_recipients":["a@b.org","c@b.org"]}`, `{token_recipients: ["a@b.org", "c@b.org"]}`},
		{"", `{"token_recipients":["a@b.org","S"]}`, `{token_recipients: [masked]}`},
		{"", `{"password_reset":{"to":"a@b.org","new":"p@ss.word"}}`, `{password_reset: {to: "a@b.org", …: [masked]}}`},
		{"", `{"password":"p@ss.word"}`, `{password: [masked]}`},
		{"email", `{"password_reset_email":"a@b.org"}`, `{password_reset_email: [masked]}`},
		{"patient", `{"patient":{"to":"a@b.org"}}`, `{patient: [masked]}`},
	} {
		body := `{"job_class":"A","job_id":"j","arguments":[` + tt.argument + `]}`
		if got, _ := NewMasker([]string{tt.extraName}).Summarize([]byte(body)); got.Arguments != tt.want {
			t.Errorf("%s with the extra name %q: got %s, want %s", tt.argument, tt.extraName, got.Arguments, tt.want)
		}
	}
}
